//! The options of one virtual host, and its access rules.
//!
//! A rule can depend on things that a file does not show, such as the IP address of a client. So
//! a question has three answers, and only a certain permission opens a setting.

use std::collections::BTreeSet;

use super::yaml::{Options, Yaml};
use crate::Error;

/// The number of virtual hosts.
const HOSTS_MAX: usize = 1000;

/// The users that a question is about.
#[derive(Clone, Copy)]
pub(super) enum Users<'a> {
    /// The account with this name and domain.
    One(&'a str, &'a str),
    /// The users of a domain.
    Of(&'a str),
    /// The users of all other servers.
    Remote,
}

/// How many of some users a condition matches.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Share {
    None,
    Some,
    All,
}

fn all_if(condition: bool) -> Share {
    if condition { Share::All } else { Share::None }
}

/// A virtual host, or the global options, whose name is empty.
pub(super) struct Host {
    pub name: String,
    pub options: Options,
    /// The names of all virtual hosts.
    pub served: BTreeSet<String>,
}

/// The text in lower case, if it is the name of a domain or an IPv4 address.
pub(super) fn domain(text: &str) -> Option<String> {
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label
                .chars()
                .all(|it| it.is_alphanumeric() || it == '-' || it == '_')
    };
    text.split('.').all(is_label).then(|| text.to_lowercase())
}

/// Adds the rules of the older option `access`, whose entries have the list before the result.
fn with_older_rules(mut options: Options) -> Options {
    let older = options.0.remove("access").unwrap_or(Yaml::Null);
    for (name, rule) in older.pairs() {
        let swapped = |(list, result): (&str, &Yaml)| {
            let result = result.text().unwrap_or("deny");
            (result.to_owned(), Yaml::Text(list.to_owned()))
        };
        let rule = Yaml::Map(rule.pairs().into_iter().map(swapped).collect());
        options.append("access_rules", Yaml::Map(vec![(name.to_owned(), rule)]));
    }
    options
}

impl Host {
    /// The global options, and the hosts with their `host_config` and `append_host_config`.
    ///
    /// # Errors
    /// The file has no valid list of hosts, or its keywords cannot be expanded.
    pub fn all(mut options: Options) -> Result<(Self, Vec<Self>), Error> {
        let [replaced, appended] = ["host_config", "append_host_config"]
            .map(|name| options.0.remove(name).unwrap_or(Yaml::Null));
        let mut global = options.clone();
        global.expand("define_keyword", None, 1)?;

        let names = global.get("hosts").texts().into_iter().map(domain);
        let names: Option<Vec<_>> = names.collect();
        let mut names = names.filter(|it| (1..=HOSTS_MAX).contains(&it.len())).ok_or_else(|| {
            Error("The option hosts must list 1 to 1,000 names of domains. Is this ejabberd's main file?".into())
        })?;
        let mut served = BTreeSet::new();
        names.retain(|name| served.insert(name.clone()));

        let mut hosts = Vec::new();
        for name in names {
            let mut own = options.clone();
            for (section, replaces) in [(&replaced, true), (&appended, false)] {
                let entries = section
                    .pairs()
                    .into_iter()
                    .filter(|it| it.0.to_lowercase() == name);
                let entries = Vec::from_iter(entries.flat_map(|it| it.1.pairs()));
                // The keywords of a host add to the global ones.
                for (option, _) in entries
                    .iter()
                    .filter(|it| replaces && it.0 != "define_keyword")
                {
                    own.0.remove(*option);
                }
                for (option, value) in entries {
                    own.append(option, value.clone());
                }
            }
            own.expand("define_keyword", Some(&name), served.len())?;
            hosts.push(Self {
                name,
                options: with_older_rules(own),
                served: served.clone(),
            });
        }
        let global = Self {
            name: String::new(),
            options: with_older_rules(global),
            served,
        };
        Ok((global, hosts))
    }

    pub fn get(&self, option: &str) -> &Yaml {
        self.options.get(option)
    }

    /// The options of a module, if the host has it.
    pub fn module(&self, name: &str) -> Option<&Yaml> {
        self.get("modules").find(name)
    }

    /// The users of this host.
    pub fn users(&self) -> Users<'_> {
        Users::Of(&self.name)
    }

    /// The definition of an access rule.
    pub fn named_rule(&self, name: &str) -> Option<&Yaml> {
        self.get("access_rules").find(name)
    }

    /// The rates or the limits that a rule of shapers can give to some users. Older files have such
    /// rules among the access rules.
    pub fn shaper_results<'a>(&'a self, rule: &'a Yaml, users: Users<'_>) -> Vec<&'a str> {
        let defined = rule
            .text()
            .and_then(|name| self.get("shaper_rules").find(name));
        let rule = defined.unwrap_or(rule);
        let results = self.results(rule, users).into_iter().flatten();
        results.chain(rule.text()).collect()
    }

    /// The results and the conditions of a rule, which is a name or a definition.
    pub fn entries<'a>(&'a self, rule: &'a Yaml) -> Vec<(&'a str, &'a Yaml)> {
        match rule.text() {
            Some("all") => vec![("allow", &Yaml::Null)],
            Some("none") => Vec::new(),
            Some(name) => self.named_rule(name).map(Yaml::pairs).unwrap_or_default(),
            None => rule.pairs(),
        }
    }

    /// The results that a rule can have for these users. `None` stands for no matching entry.
    pub fn results<'a>(&'a self, rule: &'a Yaml, users: Users<'_>) -> Vec<Option<&'a str>> {
        let mut results = Vec::new();
        for (result, conditions) in self.entries(rule) {
            let share = self.matches_all(conditions, users);
            results.extend((share != Share::None).then_some(Some(result)));
            if share == Share::All {
                return results;
            }
        }
        results.push(None);
        results
    }

    /// Whether a rule allows each of these users. `default` names the rule for an absent option.
    pub fn allows(&self, rule: &Yaml, default: &str, users: Users<'_>) -> bool {
        let default = Yaml::Text(default.into());
        let rule = if rule.is_set() { rule } else { &default };
        self.results(rule, users)
            .iter()
            .all(|it| *it == Some("allow"))
    }

    /// Whether a rule allows the users of all virtual hosts.
    pub fn allows_local(&self, rule: &Yaml, default: &str) -> bool {
        let mut hosts = self.served.iter();
        hosts.all(|host| self.allows(rule, default, Users::Of(host)))
    }

    /// The types and the values of the access lists with this name.
    pub fn list(&self, name: &str) -> Vec<(&str, &Yaml)> {
        let lists = self.get("acl").pairs().into_iter();
        lists
            .filter(|it| it.0 == name)
            .flat_map(|it| it.1.pairs())
            .collect()
    }

    /// The accounts that the access lists name, as name and domain.
    pub fn named_accounts(&self) -> BTreeSet<(String, String)> {
        let lists = self.get("acl").pairs().into_iter().map(|it| it.1);
        let rules = self.get("access_rules").pairs().into_iter();
        let conditions = rules.flat_map(|it| it.1.pairs()).map(|it| it.1);
        let patterns = lists
            .chain(conditions)
            .flat_map(Yaml::pairs)
            .filter(|it| it.0 == "user");

        let mut accounts = BTreeSet::new();
        for (name, host) in patterns.flat_map(|it| user_patterns(it.1)) {
            let hosts = self
                .served
                .iter()
                .filter(|it| host.as_ref().is_none_or(|host| host == *it));
            accounts.extend(hosts.map(|host| (name.to_lowercase(), host.clone())));
        }
        let is_allowed = |it: char| it.is_alphanumeric() || "._-+".contains(it);
        accounts.retain(|(name, _)| !name.is_empty() && name.chars().all(is_allowed));
        accounts
    }

    /// All conditions of an entry must match. An entry without any matches everybody.
    fn matches_all(&self, conditions: &Yaml, users: Users<'_>) -> Share {
        let share = |(kind, value): (&str, &Yaml)| match (kind, value) {
            (list, Yaml::Null) => self.matches_list(list, users),
            ("acl", lists) => {
                let shares = lists
                    .texts()
                    .into_iter()
                    .map(|it| self.matches_list(it, users));
                shares.max().unwrap_or(Share::None)
            }
            _ => self.matches(kind, value, users),
        };
        conditions
            .pairs()
            .into_iter()
            .map(share)
            .min()
            .unwrap_or(Share::All)
    }

    fn matches_list(&self, name: &str, users: Users<'_>) -> Share {
        let shares = self
            .list(name)
            .into_iter()
            .map(|(kind, value)| self.matches(kind, value, users));
        shares
            .max()
            .unwrap_or(Share::None)
            .max(all_if(name == "all"))
    }

    fn matches(&self, kind: &str, value: &Yaml, users: Users<'_>) -> Share {
        // A pattern without a domain means all virtual hosts.
        let on_host = |host: Option<&str>| match (users, host) {
            (Users::One(_, own) | Users::Of(own), Some(host)) => all_if(own == host),
            (Users::One(_, own) | Users::Of(own), None) => all_if(self.served.contains(own)),
            (Users::Remote, Some(host)) if !self.served.contains(host) => Share::Some,
            (Users::Remote, _) => Share::None,
        };
        let of_name = |name: &str| match (kind, name, users) {
            ("user", _, Users::One(own, _)) => all_if(own == name.to_lowercase()),
            ("user", "", _) => Share::None,
            ("user_regexp", "" | ".*" | "^.*$" | ".+", _) | ("user_glob", "*", _) => Share::All,
            _ => Share::Some,
        };

        let shares: Vec<_> = match kind {
            "user" | "user_regexp" | "user_glob" => user_patterns(value)
                .into_iter()
                .map(|(name, host)| of_name(name).min(on_host(host.as_deref())))
                .collect(),
            "server" => value
                .texts()
                .iter()
                .map(|it| on_host(Some(&it.to_lowercase())))
                .collect(),
            "all" => vec![Share::All],
            _ => value.items().iter().map(|_| Share::Some).collect(),
        };
        shares.into_iter().max().unwrap_or(Share::None)
    }
}

/// The names in a list of users, each with its domain. A user is `name`, `name@domain` or `name: domain`.
fn user_patterns(value: &Yaml) -> Vec<(&str, Option<String>)> {
    let pairs = value.pairs().into_iter();
    pairs
        .map(|(name, host)| match name.split_once('@') {
            Some((name, host)) => (name, Some(host.to_lowercase())),
            None => (name, host.text().map(str::to_lowercase)),
        })
        .collect()
}
