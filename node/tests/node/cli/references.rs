//! The command line covers the API, its examples are valid, and the manual has the
//! references of both. `MUSTER_BLESS=1 cargo test --workspace --test node references` writes
//! the references again.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Arg, Command};
use serde_json::Value;

/// The operations that serve only the dashboard or apps.
const WITHOUT_COMMAND: [&str; 12] = [
    "POST /session",
    "GET /session",
    "DELETE /session",
    "GET /cluster/checks",
    "GET /network",
    "POST /accounts/{jid}/password-check",
    "GET /accounts/{jid}/presence",
    "GET /accounts/{jid}/push",
    "POST /accounts/{jid}/push",
    "DELETE /accounts/{jid}/push/{id}",
    "GET /accounts/{jid}/conversations",
    "POST /accounts/{jid}/conversations/{contact}/read",
];

/// Each command and each group of commands with its words, in the order of the help.
fn commands() -> Vec<(String, Command)> {
    fn below(words: &str, parent: &Command) -> Vec<(String, Command)> {
        let mut all: Vec<_> = parent
            .get_subcommands()
            .filter(|it| !it.is_hide_set() && it.get_name() != "help")
            .collect();
        all.sort_by_key(|command| command.get_display_order());
        let with_children = |command: &Command| {
            let words = format!("{words} {}", command.get_name());
            [
                vec![(words.clone(), command.clone())],
                below(&words, command),
            ]
            .concat()
        };
        all.into_iter().flat_map(with_children).collect()
    }
    let mut parser = muster_cli::parser();
    parser.build();
    below("muster", &parser)
}

/// The lines at the end of the help that have this prefix, without it.
fn help_lines(command: &Command, prefix: &str) -> Vec<String> {
    let help = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    help.lines()
        .filter_map(|line| line.strip_prefix(prefix))
        .map(str::to_owned)
        .collect()
}

fn calls(command: &Command) -> Vec<String> {
    help_lines(command, "API: ")
        .iter()
        .flat_map(|line| line.split(", "))
        .map(str::to_owned)
        .collect()
}

/// Splits a line as a shell does. Only single quotes are special.
pub(super) fn words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = line.split(|char| {
        is_quoted ^= char == '\'';
        char == ' ' && !is_quoted
    });
    words.map(|word| word.replace('\'', "")).collect()
}

fn openapi() -> Value {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_muster"))
        .args(["generate", "openapi"])
        .output();
    serde_json::from_slice(&output.unwrap().stdout).unwrap()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn operations(document: &Value) -> impl Iterator<Item = (String, &Value)> {
    members(&document["paths"]).flat_map(|(path, methods)| {
        members(methods).map(move |(method, operation)| {
            (format!("{} {path}", method.to_uppercase()), operation)
        })
    })
}

#[test]
fn every_operation_has_a_command() {
    let mut offered: BTreeSet<_> = commands()
        .iter()
        .flat_map(|(_, command)| calls(command))
        .collect();
    offered.extend(WITHOUT_COMMAND.map(str::to_owned));
    let all: BTreeSet<_> = operations(&openapi()).map(|(call, _)| call).collect();
    let different = Vec::from_iter(all.symmetric_difference(&offered));
    assert!(
        different.is_empty(),
        "the API and node/cli/src/commands.rs differ in {different:?}"
    );
}

#[test]
fn every_command_has_help_and_an_example_that_parses() {
    let mut faults = Vec::new();
    let mut parser = muster_cli::parser();
    for (name, command) in commands() {
        let examples = help_lines(&command, "  ");
        if command.get_about().is_none()
            || examples.is_empty() && !command.is_subcommand_required_set()
        {
            faults.push(format!(
                "{name} needs a description, and an example in node/cli/src/commands.rs"
            ));
        }
        if command.is_subcommand_required_set() && !command.has_subcommands() {
            faults.push(format!("{name} has a row, but does not exist"));
        }
        let bare = command
            .get_arguments()
            .filter(|it| it.get_help().is_none_or(|help| help.to_string().is_empty()));
        faults.extend(bare.map(|argument| format!("{name}: {argument} needs a doc comment")));
        for example in examples {
            faults.extend(
                parser
                    .try_get_matches_from_mut(words(&example))
                    .err()
                    .map(|why| format!("{example}: {why}")),
            );
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

fn compare(file: &str, text: &str) {
    let page =
        format!("<!-- This page is generated by node/tests/node/cli/references.rs. -->\n{text}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs")
        .join(file);
    if std::env::var_os("MUSTER_BLESS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == page,
        "MUSTER_BLESS=1 writes docs/{file} again"
    );
}

/// A table in Markdown, or nothing if it has no rows.
fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let line = |row: [String; N]| {
        format!(
            "| {} |\n",
            row.map(|it| it.replace('|', "\\|").replace('\n', " "))
                .join(" | ")
        )
    };
    let rows: String = rows.map(line).collect();
    if rows.is_empty() {
        rows
    } else {
        format!(
            "\n| {} |\n|{}\n{rows}",
            header.join(" | "),
            "---|".repeat(N)
        )
    }
}

/// A link to the heading with this title.
fn link(title: &str, file: &str) -> String {
    let anchor = title
        .to_lowercase()
        .replace(' ', "-")
        .replace(['/', '{', '}', '.'], "");
    format!("[`{title}`]({file}#{anchor})")
}

fn argument_row(argument: &Arg) -> [String; 2] {
    let mut help = argument
        .get_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    if argument.get_action().takes_values() && !argument.is_hide_possible_values_set() {
        let values: Vec<_> = argument
            .get_possible_values()
            .iter()
            .map(|it| format!("`{}`", it.get_name()))
            .collect();
        help.extend((!values.is_empty()).then(|| format!(". One of {}", values.join(", "))));
        help.extend(
            argument
                .get_default_values()
                .first()
                .map(|it| format!(". Default: `{}`", it.display())),
        );
    }
    [format!("`{argument}`"), help]
}

const COMMANDS_INTRODUCTION: &str = "# Commands

Run `muster` on the machine of any node, as root or as the user of the service. Most commands ask that node, which answers for the whole cluster.
`--help` shows the same text as this page.

- `--json` prints the result as JSON, and sends all other text to standard error. Commands that only set up or run a server refuse it.
- A destructive command asks first at a terminal. `--yes` skips that. A script is not asked.
- `--config FILE` or `MUSTER_CONFIG` names the configuration of the node. The default is `/etc/muster/muster.toml`.
- If a node or a site does not answer, the command prints the rest, and exits with code 1.

Other exit codes are 2 for wrong arguments, 64 for an error in the configuration, and 69 for an unavailable port, file or store.
An import exits with 65 if its source is unreadable or damaged.
A node exits with 75 if another process has taken its name.
";

#[test]
fn the_reference_of_the_commands_is_current() {
    let mut page = COMMANDS_INTRODUCTION.to_owned();
    for (name, command) in commands() {
        let about = command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default();
        page += &format!(
            "\n{} {name}\n\n{about}.\n",
            "#".repeat(name.split(' ').count())
        );
        let examples = help_lines(&command, "  ").join("\n");
        page.extend((!examples.is_empty()).then(|| format!("\n```sh\n{examples}\n```\n")));
        let is_own = |it: &&Arg| {
            !it.is_hide_set() && !["help", "json", "yes", "config"].contains(&it.get_id().as_str())
        };
        let mut arguments: Vec<_> = command.get_arguments().filter(is_own).collect();
        arguments.sort_by_key(|argument| argument.get_index().unwrap_or(usize::MAX));
        page += &table(
            ["argument", "meaning"],
            arguments.into_iter().map(argument_row),
        );
    }
    compare("commands.md", &page);
}

/// The name of a type, with links to the types that it refers to.
fn type_name(schema: &Value) -> String {
    let kinds = elements(&schema["type"])
        .chain([&schema["type"]])
        .filter_map(Value::as_str);
    let kind = |kind: &str| match kind {
        "array" => format!("list of {}", type_name(&schema["items"])),
        "object" if schema["additionalProperties"].is_object() => {
            format!("map of {}", type_name(&schema["additionalProperties"]))
        }
        "string" if schema["enum"].is_array() => elements(&schema["enum"])
            .map(|it| format!("`{}`", it.as_str().unwrap()))
            .collect::<Vec<_>>()
            .join(", "),
        _ => kind.to_owned(),
    };
    let mut names: Vec<_> = kinds
        .map(kind)
        .chain(elements(&schema["oneOf"]).map(type_name))
        .collect();
    names.extend(
        schema["$ref"]
            .as_str()
            .map(|path| link(path.rsplit('/').next().unwrap(), "")),
    );
    names.sort_by_key(|name| name == "null");
    if names.is_empty() {
        "any value".to_owned()
    } else {
        names.join(" or ")
    }
}

fn description(schema: &Value) -> String {
    let mut parts = [schema].into_iter().chain(elements(&schema["oneOf"]));
    parts
        .find_map(|part| part["description"].as_str())
        .unwrap_or_default()
        .to_owned()
}

/// The members of a type, with those of its unnamed parts.
fn member_rows(document: &Value, schema: &Value, prefix: &str) -> Vec<[String; 3]> {
    let mut rows = Vec::new();
    for (name, member) in members(&schema["properties"]) {
        let mark = if elements(&schema["required"]).any(|one| one == name) {
            ""
        } else {
            "?"
        };
        rows.push([
            format!("`{prefix}{name}`{mark}"),
            type_name(member),
            description(member),
        ]);
        rows.extend(member_rows(
            document,
            member.get("items").unwrap_or(member),
            &format!("{prefix}{name}."),
        ));
    }
    for part in elements(&schema["allOf"]) {
        let named = part["$ref"]
            .as_str()
            .and_then(|path| document.pointer(&path[1..]));
        rows.extend(member_rows(document, named.unwrap_or(part), prefix));
    }
    rows
}

const API_INTRODUCTION: &str = "# API reference

This page lists all operations below `/api/v1`, and then their [types](#types). [The HTTP API](api.md) explains tokens, pages and retries.
Each error has the type [`Refusal`](#refusal). A `?` marks an optional member. `muster generate openapi` prints the same as OpenAPI.
";

#[test]
fn the_reference_of_the_api_is_current() {
    let document = openapi();
    let commands = commands();
    let mut page = API_INTRODUCTION.to_owned();
    for (call, operation) in operations(&document) {
        let heading = format!("\n## Path /{}\n", call.split('/').nth(1).unwrap());
        page.extend((!page.contains(&heading)).then_some(heading));
        page += &format!(
            "\n### {call}\n\n{}\n\n",
            operation["summary"].as_str().unwrap()
        );
        let scopes = Vec::from_iter(
            elements(&operation["security"]).filter_map(|it| it["token"][0].as_str()),
        );
        page.extend(
            (!scopes.is_empty()).then(|| format!("- Scope: `{}`\n", scopes.join("` or `"))),
        );
        let success = members(&operation["responses"]).next().unwrap();
        for (label, message) in [
            ("Request".to_owned(), &operation["requestBody"]),
            (format!("Response {}", success.0), success.1),
        ] {
            page.extend(
                members(&message["content"])
                    .map(|(_, it)| format!("- {label}: {}\n", type_name(&it["schema"]))),
            );
        }
        let users = commands
            .iter()
            .filter(|(_, command)| calls(command).contains(&call));
        let links: Vec<_> = users.map(|(name, _)| link(name, "commands.md")).collect();
        page.extend((!links.is_empty()).then(|| format!("- Command: {}\n", links.join(", "))));
        let parameters = elements(&operation["parameters"])
            .filter(|one| one["in"] != "path")
            .map(|one| {
                let name = format!(
                    "`{}` in the {}",
                    one["name"].as_str().unwrap(),
                    one["in"].as_str().unwrap()
                );
                [name, type_name(&one["schema"]), description(one)]
            });
        page += &table(["parameter", "type", "meaning"], parameters);
    }
    page += "\n## Types\n";
    for (name, schema) in members(&document["components"]["schemas"]) {
        page += &format!("\n### {name}\n");
        page.extend(
            schema["description"]
                .as_str()
                .map(|text| format!("\n{text}\n")),
        );
        let rows = member_rows(&document, schema, "");
        page.extend(
            rows.is_empty()
                .then(|| format!("\nValue: {}.\n", type_name(schema))),
        );
        page += &table(["member", "type", "meaning"], rows.into_iter());
    }
    compare("api-reference.md", &page);
}
