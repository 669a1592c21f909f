//! The values of ejabberd's configuration file, and its includes, macros and keywords.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::Error;

/// The size of all files together, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// The size of the expanded values of all hosts together, in bytes.
const EXPANDED_BYTES_MAX: usize = 128 << 20;
/// The number of files, and the depth of the values after the expansion.
const FILES_MAX: usize = 200;
const DEPTH_MAX: usize = 64;

/// A value. A map keeps its order and its repeated keys, because access rules depend on both.
#[derive(Clone, Debug)]
pub(super) enum Yaml {
    Null,
    Text(String),
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
}

impl Yaml {
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    pub fn is_set(&self) -> bool {
        !matches!(self, Self::Null)
    }

    pub fn flag(&self) -> Option<bool> {
        match self.text()? {
            "true" | "on" | "yes" => Some(true),
            "false" | "off" | "no" => Some(false),
            _ => None,
        }
    }

    pub fn is_on(&self) -> bool {
        self.flag() == Some(true)
    }

    /// A positive integer. `infinity` is none.
    pub fn number(&self) -> Option<u64> {
        number(self.text()?)
    }

    /// A time in seconds, which can have a unit, as in `10 minutes`.
    pub fn seconds(&self) -> Option<u64> {
        let text = self.text()?;
        let digits = text.trim_end_matches(|it: char| it.is_alphabetic() || it == ' ');
        let factor = match text[digits.len()..].trim() {
            "" | "s" | "sec" | "second" | "seconds" => 1,
            "m" | "min" | "minute" | "minutes" => 60,
            "h" | "hour" | "hours" => 3600,
            "d" | "day" | "days" => 86_400,
            _ => return None,
        };
        Some(number(digits)? * factor)
    }

    /// The members of a list. A single value is a list of one.
    pub fn items(&self) -> Vec<&Self> {
        match self {
            Self::Null => Vec::new(),
            Self::List(items) => items.iter().flat_map(Self::items).collect(),
            single => vec![single],
        }
    }

    pub fn texts(&self) -> Vec<&str> {
        self.items().into_iter().filter_map(Self::text).collect()
    }

    /// The entries of a map, or of a list of maps. A text in such a list is a key without a value.
    pub fn pairs(&self) -> Vec<(&str, &Self)> {
        match self {
            Self::Null => Vec::new(),
            Self::Text(key) => vec![(key, &Self::Null)],
            Self::List(items) => items.iter().flat_map(Self::pairs).collect(),
            Self::Map(pairs) => pairs.iter().map(|(key, it)| (key.as_str(), it)).collect(),
        }
    }

    /// The last value of a key, if the key exists.
    pub fn find(&self, key: &str) -> Option<&Self> {
        match self {
            Self::Null => None,
            Self::Text(own) => (own == key).then_some(&Self::Null),
            Self::List(items) => items.iter().rev().find_map(|it| it.find(key)),
            Self::Map(pairs) => pairs.iter().rfind(|it| it.0 == key).map(|it| &it.1),
        }
    }

    pub fn get(&self, key: &str) -> &Self {
        self.find(key).unwrap_or(&Self::Null)
    }
}

pub(super) fn number(text: &str) -> Option<u64> {
    let number = text.parse::<u64>().ok().filter(|it| *it > 0)?;
    Some(number.min(u32::MAX.into()))
}

/// The top-level options of a file or a host. Each name occurs once.
#[derive(Clone, Default)]
pub(super) struct Options(pub BTreeMap<String, Yaml>);

impl Options {
    pub fn get(&self, name: &str) -> &Yaml {
        self.0.get(name).unwrap_or(&Yaml::Null)
    }

    /// Adds a list or a map to the option of that name. A single value replaces it.
    pub fn append(&mut self, name: &str, value: Yaml) {
        let joined = match (self.0.remove(name), value) {
            (Some(Yaml::List(mut all)), value @ (Yaml::List(_) | Yaml::Map(_) | Yaml::Null)) => {
                all.push(value);
                Yaml::List(all)
            }
            (Some(old), value @ (Yaml::List(_) | Yaml::Map(_) | Yaml::Null)) => {
                Yaml::List(vec![old, value])
            }
            (_, value) => value,
        };
        self.0.insert(name.to_owned(), joined);
    }

    /// Replaces the names that an option such as `define_macro` defines. `host` is the value of `@HOST@`.
    /// `shares` is the number of hosts that get such a copy.
    pub fn expand(
        &mut self,
        definitions: &str,
        host: Option<&str>,
        shares: usize,
    ) -> Result<(), Error> {
        let definitions = self.0.remove(definitions).unwrap_or(Yaml::Null);
        let mut expansion = Expansion {
            definitions: definitions.pairs().into_iter().collect(),
            host,
            bytes_left: EXPANDED_BYTES_MAX / shares,
        };
        for value in self.0.values_mut() {
            *value = expansion.value(value, 0).ok_or_else(|| {
                Error("A macro or a keyword contains itself, or the options of all hosts exceed 128 MiB.".into())
            })?;
        }
        Ok(())
    }
}

struct Expansion<'a> {
    definitions: HashMap<&'a str, &'a Yaml>,
    host: Option<&'a str>,
    bytes_left: usize,
}

impl Expansion<'_> {
    /// `None`: a limit is exceeded.
    fn value(&mut self, value: &Yaml, depth: usize) -> Option<Yaml> {
        let bytes = size_of::<Yaml>() + value.text().map_or(0, str::len);
        self.bytes_left = self.bytes_left.checked_sub(bytes)?;
        let depth = Some(depth + 1).filter(|it| *it <= DEPTH_MAX)?;

        Some(match value {
            Yaml::Null => Yaml::Null,
            Yaml::Text(text) => match self.definitions.get(text.as_str()).copied() {
                Some(defined) => self.value(defined, depth)?,
                None => Yaml::Text(self.text(text, depth)?),
            },
            Yaml::List(items) => {
                let items = items.iter().map(|it| self.value(it, depth));
                Yaml::List(items.collect::<Option<_>>()?)
            }
            Yaml::Map(pairs) => {
                let pair = |(key, value): &(String, Yaml)| {
                    let expanded = self.value(&Yaml::Text(key.clone()), depth)?;
                    let key = expanded.text().unwrap_or(key).to_owned();
                    Some((key, self.value(value, depth)?))
                };
                Yaml::Map(pairs.iter().map(pair).collect::<Option<_>>()?)
            }
        })
    }

    /// Replaces each `@NAME@` in a text.
    fn text(&mut self, mut rest: &str, depth: usize) -> Option<String> {
        let mut text = String::new();
        while let Some((before, after)) = rest.split_once('@') {
            text += before;
            let (name, tail) = after.split_once('@').unwrap_or_default();
            let value = match (name, self.definitions.get(name).copied()) {
                ("HOST" | "HOST_URL_ENCODE", _) => self.host.map(|it| Yaml::Text(it.into())),
                (_, Some(defined)) => Some(self.value(defined, depth)?),
                (_, None) => None,
            };
            let value = value.as_ref().and_then(Yaml::text);
            text += value.unwrap_or("@");
            rest = if value.is_some() { tail } else { after };
        }
        Some(text + rest)
    }
}

/// Reads a file with those that it includes, and expands the macros.
///
/// # Errors
/// A file cannot be read, is no YAML or is too large. Or it includes a file, and may not.
pub(super) fn load(file: &Path, may_include: bool) -> Result<Options, Error> {
    let mut files = Files {
        files_left: FILES_MAX,
        bytes_left: BYTES_MAX,
        may_include,
    };
    let mut options = Options::default();
    for (name, value) in files.read(file)? {
        options.append(&name, value);
    }
    options.expand("define_macro", None, 1)?;
    Ok(options)
}

struct Files {
    files_left: usize,
    bytes_left: usize,
    may_include: bool,
}

impl Files {
    fn read(&mut self, file: &Path) -> Result<Vec<(String, Yaml)>, Error> {
        let (includes, mut options): (Vec<_>, Vec<_>) = self
            .parse(file)?
            .into_iter()
            .partition(|(name, _)| name == "include_config_file");

        for (path, choice) in includes.iter().flat_map(|it| it.1.pairs()) {
            if !self.may_include {
                let reason = "it includes other files, which only the command line may read";
                return Err(Error::unreadable(file, &reason));
            }
            let is_listed = |list: &str, name: &str| choice.get(list).texts().contains(&name);
            let is_allowed = |name: &str| {
                !is_listed("disallow", name)
                    && (is_listed("allow_only", name) || choice.find("allow_only").is_none())
            };
            let included = self.read(&locate(file, Path::new(path)))?;
            options.extend(included.into_iter().filter(|(name, _)| is_allowed(name)));
        }
        Ok(options)
    }

    fn parse(&mut self, file: &Path) -> Result<Vec<(String, Yaml)>, Error> {
        let unreadable = |reason: &dyn fmt::Display| Error::unreadable(file, reason);
        let limited =
            |source: std::fs::File| muster_text::decode(source.take(2 * BYTES_MAX as u64 + 4));
        let text = file
            .canonicalize()
            .and_then(|it| crate::input::open(&it))
            .and_then(limited);
        let text = text.map_err(|error| unreadable(&error))?;
        let left = self
            .files_left
            .checked_sub(1)
            .zip(self.bytes_left.checked_sub(text.len()));
        let too_much = "a file includes itself, or the configuration exceeds 200 files or 1 MiB";
        (self.files_left, self.bytes_left) = left.ok_or_else(|| unreadable(&too_much))?;

        let mut dialect = serde_saphyr::Options::default();
        dialect.duplicate_keys = serde_saphyr::DuplicateKeyPolicy::PassThrough;
        dialect.strict_booleans = true;
        dialect.leading_zero_numbers_as_strings = true;
        dialect.strict_indentation = false;
        // The text of the library's error can quote a password.
        match serde_saphyr::from_str_with_options(&text, dialect) {
            Ok(Yaml::Map(options)) => Ok(options),
            Ok(Yaml::Null) => Ok(Vec::new()),
            Ok(_) => Err(unreadable(&"it has no options of the form NAME: VALUE")),
            Err(error) => {
                let place = error.location().map_or_else(String::new, |it| {
                    format!(" at line {}, column {}", it.line(), it.column())
                });
                Err(unreadable(&format_args!(
                    "it is not valid YAML{place}. Check the quotes, and indent with spaces"
                )))
            }
        }
    }
}

/// The place of an included file. If its path does not exist, the configuration is probably a copy,
/// which has the file below its own directory.
fn locate(including: &Path, path: &Path) -> PathBuf {
    let directory = including.parent().unwrap_or(Path::new(""));
    let parts = Vec::from_iter(path.iter());
    let mut places = (0..parts.len()).map(|at| directory.join(PathBuf::from_iter(&parts[at..])));
    let found = places.find(|it| it.is_file() && it != including);
    found.unwrap_or_else(|| directory.join(path))
}

impl<'de> Deserialize<'de> for Yaml {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(AnyValue)
    }
}

struct AnyValue;

macro_rules! visit_as_text {
    ($($method:ident: $type:ty),+) => {$(
        fn $method<E>(self, value: $type) -> Result<Yaml, E> {
            Ok(Yaml::Text(value.to_string()))
        }
    )+};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Yaml;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    visit_as_text!(visit_str: &str, visit_bool: bool, visit_f64: f64, visit_i64: i64, visit_u64: u64, visit_i128: i128, visit_u128: u128);

    fn visit_unit<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_none<E>(self) -> Result<Yaml, E> {
        Ok(Yaml::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Yaml, A::Error> {
        let items = std::iter::from_fn(|| access.next_element().transpose());
        items.collect::<Result<_, _>>().map(Yaml::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Yaml, A::Error> {
        let mut pairs = Vec::new();
        while let Some((key, value)) = access.next_entry::<Yaml, Yaml>()? {
            pairs.push((key.text().unwrap_or_default().to_owned(), value));
        }
        Ok(Yaml::Map(pairs))
    }
}
