//! The arguments of a derived command: one for each parameter of its operation, and one for each
//! member of the body.

use clap::builder::{
    BoolishValueParser, NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser,
};
use clap::{Arg, ArgAction, ArgMatches};
use serde_json::{Value, json};

use super::schema::{Schema, operation, parameter};
use crate::arguments::number;
use crate::commands::{Definition, PATH_PARAMETERS};
use crate::output::elements;

/// The part of a request that carries a field.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Location {
    Path,
    Query,
    Body,
}

/// A value in a request.
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) location: Location,
    schema: Schema,
    help: &'static str,
    is_required: bool,
}

/// The value for a name in a list such as `a=1 b=2`.
fn lookup(pairs: &'static str, name: &str) -> Option<&'static str> {
    pairs
        .split(' ')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

pub(super) fn fields(command: &Definition) -> Vec<Field> {
    let (_, operation) = operation(command.call);
    let text = Schema(&Value::Null);
    let mut all = Vec::new();
    let mut add = |name, location, schema, help, is_required| {
        all.push(Field {
            name,
            location,
            schema,
            help,
            is_required,
        });
    };
    for name in command.call.split('/').filter_map(parameter) {
        let help = PATH_PARAMETERS
            .iter()
            .find(|(known, _)| *known == name)
            .map_or("", |(_, help)| *help);
        add(name, Location::Path, text, help, name != "domain");
    }
    for one in elements(&operation["parameters"])
        .iter()
        .filter(|one| one["in"] == "query")
    {
        let name = one["name"].as_str().unwrap_or_default();
        let help = if name == "limit" {
            "Show at most so many entries"
        } else {
            Schema(one).description()
        };
        add(
            name,
            Location::Query,
            Schema(&one["schema"]),
            help,
            one["required"] == true,
        );
    }
    for (name, schema, is_required) in Schema::of_content(&operation["requestBody"]).members() {
        add(
            name,
            Location::Body,
            schema,
            schema.description(),
            is_required,
        );
    }
    if command.call.starts_with("GET") && !command.call.contains('{') {
        add(
            "site",
            Location::Query,
            text,
            "With sites: ask only this site",
            false,
        );
    }
    // The command reads all pages itself.
    all.retain(|field| {
        field.name != "after" && !command.omit.split(' ').any(|name| name == field.name)
    });
    all
}

impl Field {
    fn has_argument(&self, command: &Definition) -> bool {
        self.name != command.secret && lookup(command.fixed, self.name).is_none()
    }

    /// The argument for this field. `None`: the value has another source.
    pub(super) fn argument(&self, command: &Definition) -> Option<Arg> {
        let schema = self.schema;
        let name = lookup(command.rename, self.name).unwrap_or(self.name);
        let default = lookup(command.defaults, self.name);
        let argument = Arg::new(self.has_argument(command).then_some(self.name)?)
            .help(self.help.trim_end_matches('.').replace('\n', " "))
            .value_name(leak(name.to_uppercase()))
            .default_values(default);
        let position = command
            .positionals()
            .position(|word| word.eq_ignore_ascii_case(name));
        let argument = match position {
            Some(position) => argument.index(position + 1).required(true),
            None => argument
                .long(leak(name.replace('_', "-")))
                .required(self.is_required && default.is_none()),
        };
        let is_list = schema.is("array") || schema.is("object");
        // A list is written as `--rooms a,b`. One that is renamed to the singular is written
        // as `--address a b`.
        let argument = match is_list {
            true if name == self.name && position.is_none() => {
                argument.action(ArgAction::Append).value_delimiter(',')
            }
            true => argument.action(ArgAction::Append).num_args(1..),
            false => argument,
        };
        let choices = elements(if is_list { schema.item() } else { schema }.keyword("enum"));
        Some(if schema.is("boolean") {
            let argument = argument
                .value_parser(BoolishValueParser::new().map(Value::from))
                .hide_possible_values(true);
            // A setting takes the next word as its value, and a switch does not.
            let argument =
                argument.require_equals(self.location != Location::Body || !schema.is("null"));
            argument
                .value_name("true|false")
                .num_args(0..=1)
                .default_missing_value("true")
        } else if schema.is("integer") && schema.keyword("minimum").is_null() {
            argument
                .value_name("NUMBER")
                .allow_negative_numbers(true)
                .value_parser(clap::value_parser!(i64).map(Value::from))
        } else if schema.is("integer") {
            argument
                .value_name("NUMBER")
                .value_parser(number(self.name).map(Value::from))
        } else if !choices.is_empty() {
            argument.value_parser(
                PossibleValuesParser::new(choices.iter().filter_map(Value::as_str))
                    .map(Value::from),
            )
        } else if self.location == Location::Path {
            argument.value_parser(NonEmptyStringValueParser::new().map(Value::from))
        } else {
            argument.value_parser(clap::builder::StringValueParser::new().map(Value::from))
        })
    }

    /// The value from the command line, or the one that the command fixes. An empty word
    /// gives an empty list.
    pub(super) fn value(&self, command: &Definition, matches: &ArgMatches) -> Option<Value> {
        if !self.has_argument(command) {
            return lookup(command.fixed, self.name)
                .map(|text| text.parse().unwrap_or_else(|_| json!(text)));
        }
        let mut given = matches.get_many::<Value>(self.name)?;
        if self.schema.is("array") || self.schema.is("object") {
            Some(
                given
                    .filter_map(Value::as_str)
                    .map(str::trim)
                    .filter(|it| !it.is_empty())
                    .collect(),
            )
        } else {
            given.next().cloned()
        }
    }
}

/// The parser needs names that live as long as the process.
fn leak(name: String) -> &'static str {
    name.leak()
}
