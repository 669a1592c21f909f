//! Brings the hats of all formats into the form of the model.

use std::collections::BTreeMap;

use crate::collector::Collector;
use crate::model::{Address, Damage, Hat};

/// The number of hats of one user. Each repeats the user's address.
const OF_USER_MAX: usize = 100;

/// The hats of one user.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Wearer {
    pub user: Address,
    /// The URIs. Prosody, and ejabberd before 25.10, define no hats, and keep a title with each.
    pub hats: Vec<(String, Option<String>)>,
}

/// Adds the users to the hats that a room defines.
pub fn combine(
    room: &Address,
    defined: Vec<Hat>,
    mut wearers: Vec<Wearer>,
    out: &mut Collector<'_>,
) -> Vec<Hat> {
    let mut all = BTreeMap::from_iter(defined.into_iter().map(|hat| (hat.uri.clone(), hat)));
    wearers.sort();

    for Wearer { user, hats } in wearers {
        if hats.len() > OF_USER_MAX {
            let what = format_args!("hats of {user}");
            out.skip(Damage::of(room), what, room, "The list is too long.");
            continue;
        }

        for (uri, title) in hats {
            if let Some(title) = &title {
                all.entry(uri.clone()).or_insert_with(|| Hat {
                    uri: uri.clone(),
                    title: title.clone(),
                    ..Hat::default()
                });
            }
            let Some(hat) = all.get_mut(&uri) else {
                let reason = "The room does not define it, so the old server did not show it.";
                out.skip(
                    Damage::None,
                    format_args!("hat {uri} of {user}"),
                    room,
                    reason,
                );
                continue;
            };

            if title.is_some_and(|title| title != hat.title) {
                let what = format_args!("title of the hat {uri} of {user}");
                let reason =
                    "A hat has one title in Muster, so the user gets that of another user.";
                out.skip(Damage::None, what, room, reason);
            }
            hat.users.push(user.to_string());
        }
    }
    all.into_values().collect()
}
