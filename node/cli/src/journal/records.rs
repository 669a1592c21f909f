//! Reads the records of a journal from the request bodies that its receiver has kept.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};

use muster_config::Config;
use muster_files::JournalFiles;
use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::Input;
use crate::{Failure, to_failure};

/// An event with a part of a large record.
#[derive(Deserialize)]
struct Part {
    record: String,
    part: usize,
    parts: usize,
    data: String,
}

/// The events of a request. A repeated member is an error, because other programs can read the
/// value that no hash covers.
struct Body(Vec<Value>);

impl<'de> Deserialize<'de> for Body {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(Self(vec![]))
    }
}

impl<'de> Visitor<'de> for Body {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an event or an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut batch: A) -> Result<Self, A::Error> {
        while let Some(Self(events)) = batch.next_element()? {
            self.0.extend(events);
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self, A::Error> {
        let mut event = Map::new();
        while let Some((name, value)) = members.next_entry()? {
            if event.insert(name, value).is_some() {
                return Err(A::Error::custom(
                    "a record was changed: it has a member twice",
                ));
            }
        }
        Ok(Self(vec![event.into()]))
    }
}

/// Visits each record. A record that lacks a part is left out, so the
/// verification finds it missing.
pub(super) fn read(
    input: &Input,
    config: &Config,
    mut visit: impl FnMut(Value),
) -> Result<(), Failure> {
    let mut incomplete = BTreeMap::<String, BTreeMap<usize, String>>::new();
    let mut take = |event: Value| -> io::Result<()> {
        // These two events have no signature, so they must have no further member.
        let members = event.as_object().map_or(0, Map::len);
        if event["event"] == "part" && members == 6 {
            let Part {
                record,
                part,
                parts,
                data,
            } = Part::deserialize(event)?;
            let known = incomplete.entry(record).or_default();
            known.insert(part, data);
            if known.len() == parts {
                let data = String::from_iter(std::mem::take(known).into_values());
                let json = data_encoding::BASE64
                    .decode(data.as_bytes())
                    .map_err(io::Error::other)?;
                serde_json::from_slice::<Body>(&json)?
                    .0
                    .into_iter()
                    .for_each(&mut visit);
            }
        } else if event["event"] != "test" || members > 3 {
            visit(event);
        }
        Ok(())
    };
    let mut parse = |file: &mut dyn Read| {
        serde_json::Deserializer::from_reader(BufReader::new(file))
            .into_iter()
            .try_for_each(|body| {
                body.map(|Body(events)| events)?
                    .into_iter()
                    .try_for_each(&mut take)
            })
    };
    let named = |name: &str, error| io::Error::other(format!("{name}: {error}"));
    for source in &input.records {
        let result = match JournalFiles::new(config, &input.name, source) {
            Some(files) => files
                .for_each(|name, mut bytes| parse(&mut bytes).map_err(|error| named(name, error))),
            None => File::open(source).and_then(|file| parse(&mut muster_text::reader(file, None))),
        };
        result.map_err(|error| to_failure(named(source, error)))?;
    }
    Ok(())
}
