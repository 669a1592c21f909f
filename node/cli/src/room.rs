//! The settings of a room on the command line. Standard fields of the form have short names there.

use std::collections::BTreeMap;

use muster_rooms::routes::room_admin::{FIELD_PREFIX, FormField, RoomConfiguration, field_name};
use serde_json::{Value, json};

use super::output::{self, elements, text};
use super::{Failure, to_failure};

/// Turns words of the form `NAME=VALUE` into fields. A repeated name gives a list.
pub(super) fn parse_settings(input: &mut Value) -> Result<(), Failure> {
    let mut fields = BTreeMap::<_, Vec<_>>::new();
    for pair in elements(&input["values"]).iter().map(text) {
        let (name, value) = pair
            .split_once('=')
            .ok_or_else(|| to_failure(format!("{pair}: write NAME=VALUE")))?;
        fields
            .entry(field_name(name))
            .or_default()
            .push(value.to_owned());
    }
    input["values"] = json!(fields);
    Ok(())
}

pub(super) fn print_settings(form: RoomConfiguration) {
    let row = |field: FormField| {
        let options = Vec::from_iter(field.options.into_iter().map(|option| option.value));
        let options = if options.is_empty() {
            String::new()
        } else {
            format!(" ({})", options.join(", "))
        };
        [
            field.name.replace(FIELD_PREFIX, ""),
            field.values.join(", "),
            field.label + &options,
        ]
    };
    let header = ["NAME", "VALUE", "MEANING"].map(str::to_owned);
    let rows = form.fields.into_iter().map(row);
    say!("{}", output::table([header].into_iter().chain(rows)));
}
