//! Builds and runs the commands of the table in `commands`. A derived command is one call of the
//! API. Its arguments, their help and its output come from the OpenAPI document, so a new field of
//! the API needs no edit here.

mod arguments;
mod render;
mod schema;

use std::io::IsTerminal;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use muster_proto::uri;
use serde_json::{Map, Value, json};

use super::commands::{COMMANDS, Definition};
use super::output::{self, elements};
use super::password::PasswordSource;
use super::remote::{JSON, Remote, require_complete};
use super::{ConfigFile, Failure, to_failure};
use arguments::{Field, Location, fields};
pub(super) use schema::DOCUMENT;
use schema::{Schema, operation};

/// Verbs of other programs, which are accepted in place of ours.
const ALIASES: [(&str, &str); 3] = [("add", "create"), ("remove", "delete"), ("show", "info")];

/// Adds the table's commands to the program, or to one of its commands. Those of the program are
/// completed only when they are used.
pub(super) fn extend(mut parent: Command) -> Command {
    let is_root = parent.get_name() == "muster";
    let prefix = if is_root {
        String::new()
    } else {
        format!("{} ", parent.get_name())
    };
    for (order, definition) in COMMANDS.iter().enumerate() {
        let Some(name) = definition
            .name()
            .strip_prefix(&prefix)
            .filter(|name| !name.contains(' '))
        else {
            continue;
        };
        if !definition.call.is_empty() {
            parent = parent.subcommand(derive(name, definition));
        } else if parent.find_subcommand(name).is_none() {
            parent = parent.subcommand(
                Command::new(name)
                    .subcommand_required(true)
                    .arg_required_else_help(true),
            );
        }
        parent = parent.mut_subcommand(name, |command| {
            let aliases = ALIASES
                .iter()
                .filter(|(verb, _)| *verb == name)
                .map(|(_, alias)| *alias);
            let command = describe(command, definition)
                .display_order(order)
                .aliases(aliases);
            if is_root {
                command.defer(extend)
            } else {
                command
            }
        });
    }
    // Such a command has arguments of its own, as in `muster trace ADDRESS` and
    // `muster trace list`.
    if parent.has_subcommands()
        && parent
            .get_arguments()
            .any(|argument| argument.get_id() == "config")
    {
        parent = parent
            .subcommand_negates_reqs(true)
            .mut_arg("config", |config| config.global(true));
    }
    parent
}

fn derive(name: &'static str, definition: &Definition) -> Command {
    let command = Command::new(name).args(
        fields(definition)
            .iter()
            .filter_map(|field| field.argument(definition)),
    );
    let command = if definition.secret.is_empty() {
        command
    } else if definition.is_secret_optional {
        PasswordSource::augment_args(command).mut_arg("password_file", |file| {
            file.help("Set the password to the first line of this file")
        })
    } else {
        PasswordSource::augment_args(command)
    };
    ConfigFile::augment_args(command)
}

/// Adds the description, the examples and the operations to the help.
fn describe(command: Command, definition: &Definition) -> Command {
    let mut parts = Vec::from_iter(command.get_after_help().map(ToString::to_string));
    if let Some(examples) = definition.examples {
        let line = |arguments| {
            format!("\n  muster {} {arguments}", definition.name())
                .trim_end()
                .to_owned()
        };
        parts.push(format!(
            "Examples:{}",
            examples.iter().map(line).collect::<String>()
        ));
    }
    match definition.call.split_once(' ') {
        Some((method, _)) => parts.push(format!("API: {method} {}", operation(definition.call).0)),
        None if !definition.uses.is_empty() => parts.push(format!("API: {}", definition.uses)),
        None => {}
    }
    let command = if parts.is_empty() {
        command
    } else {
        command.after_help(parts.join("\n\n"))
    };
    if definition.about.is_empty() {
        command
    } else {
        command.about(definition.about.trim())
    }
}

/// The definition of the command that the user has chosen, and its arguments.
pub(super) fn find(mut matches: &ArgMatches) -> Option<(&'static Definition, &ArgMatches)> {
    let mut words = Vec::new();
    while let Some((word, inner)) = matches.subcommand() {
        words.push(word);
        matches = inner;
    }
    Some((
        COMMANDS
            .iter()
            .find(|definition| definition.name() == words.join(" "))?,
        matches,
    ))
}

/// Asks before a destructive command, unless it is a dry run.
pub(super) fn confirm(definition: &Definition, matches: &ArgMatches) -> Result<(), Failure> {
    let words = |id: &str| {
        matches
            .get_raw(id)
            .into_iter()
            .flatten()
            .map(|word| word.to_string_lossy())
            .collect::<Value>()
    };
    let given: Value = matches
        .ids()
        .map(|id| (id.as_str(), words(id.as_str())))
        .collect();
    let is_harmless = !definition.ask_if.is_empty()
        && matches.get_one::<Value>(definition.ask_if) != Some(&Value::Bool(true));
    if definition.ask.is_empty() || is_harmless || given["dry_run"][0] == "true" {
        return Ok(());
    }
    output::confirm(&render::fill(definition.ask, &given, Schema(&Value::Null)))
}

/// Runs a derived command.
pub(super) fn run(definition: &Definition, matches: &ArgMatches) -> Result<(), Failure> {
    let fields = fields(definition);
    let file = ConfigFile::from_arg_matches(matches).map_err(to_failure)?;
    let config = file.load()?;
    let mut input: Value = fields
        .iter()
        .filter_map(|it| Some((it.name, it.value(definition, matches)?)))
        .collect();
    // Files are read before a command of root drops its rights.
    if !definition.secret.is_empty() {
        let source = PasswordSource::from_arg_matches(matches).map_err(to_failure)?;
        if source.is_file() || !definition.is_secret_optional {
            input[definition.secret] = source.read()?.into();
        }
    }
    definition
        .prepare
        .map_or(Ok(()), |prepare| prepare(&mut input))?;
    let response = match (Remote::find(&config)?, definition.offline) {
        (Some(node), _) => send(&node, definition, &fields, &input)?,
        (None, Some(offline)) => {
            super::user::normalise(&config, &mut input)?;
            offline(&config, &input)?
        }
        (None, None) => return Err(Remote::absence(&config, &file)),
    };
    output::print(&response, || show(definition, input, &response));
    let warnings = elements(&response["warnings"])
        .iter()
        .filter(|_| !definition.done.is_empty());
    for warning in warnings.filter_map(Value::as_str) {
        eprintln!("warning: {warning}");
    }
    require_complete(&response)
}

fn send(
    node: &Remote,
    definition: &Definition,
    fields: &[Field],
    input: &Value,
) -> Result<Value, Failure> {
    let (method, path) = definition.call.split_once(' ').unwrap_or_default();
    let mut path = path.to_owned();
    let mut query = Vec::new();
    let mut body = Map::new();
    let is_paged = elements(&operation(definition.call).1["parameters"])
        .iter()
        .any(|it| it["name"] == "after");
    for Field { name, location, .. } in fields
        .iter()
        .filter(|field| !is_paged || field.name != "limit")
    {
        let value = match &input[name] {
            Value::Null if *location == Location::Path => node.only_domain()?.into(),
            Value::Null => continue,
            value => value.clone(),
        };
        let text = uri::encode(
            &value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned),
        )
        .to_string();
        match location {
            Location::Path => path = path.replace(&format!("{{{name}}}"), &text),
            Location::Query => query.push(format!("{name}={text}")),
            Location::Body => drop(body.insert((*name).to_owned(), value)),
        }
    }
    if !query.is_empty() {
        path = format!("{path}?{}", query.join("&"));
    }
    match method {
        _ if is_paged => node.get_all(&path, definition.list, input["limit"].as_u64()),
        "GET" | "DELETE" => node.send(method, &path, None)?.into_result(),
        _ => node
            .send(method, &path, Some((JSON, &json!(body).to_string())))?
            .into_result(),
    }
}

fn show(definition: &Definition, mut values: Value, response: &Value) {
    let mut responses = operation(definition.call).1["responses"]
        .as_object()
        .into_iter()
        .flatten();
    let success = responses.find(|(status, _)| status.starts_with('2'));
    let schema = Schema::of_content(success.map_or(&Value::Null, |(_, success)| success));
    let members = response
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| *name != definition.list);
    for (name, value) in members {
        values[name] = value.clone();
    }
    let entries = elements(&response[definition.list]);
    let entry = schema.member(definition.list).item();
    if !definition.hint.is_empty() {
        eprintln!("{}\n", render::fill(definition.hint, &values, schema));
    }
    if let Some(print) = definition.print {
        print(response);
    } else if !definition.done.is_empty() {
        say!("{}", render::fill(definition.done, &values, schema));
    } else if definition.list.is_empty() {
        say!("{}", render::details(response, schema));
    } else if !definition.piped.is_empty() && !std::io::stdout().is_terminal() {
        for one in entries.iter() {
            say!(
                "{}",
                render::fill(definition.piped, one, Schema(&Value::Null))
            )
        }
    } else if entries.is_empty() && !definition.empty.is_empty() {
        say!("{}", definition.empty);
    } else if entries.is_empty() {
        eprintln!("The list is empty.");
    } else {
        say!("{}", render::table(entries, entry, definition.columns));
    }
}
