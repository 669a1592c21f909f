//! The hats of rooms (XEP-0317).

use jid::{BareJid, Jid};
use muster_features::room::hats::{self, RoomHats};
use muster_import::Hat;
use muster_proto::store::Write;

use super::entries::{Merged, Wanted};
use super::report::Kind;
use super::{Import, Result};

impl Import<'_> {
    /// Merges the hats of a room, and returns the writes.
    pub(super) async fn hats(
        &self,
        room: &BareJid,
        is_new: bool,
        source: &[Hat],
        earlier: Merged,
    ) -> Result<Vec<Write>> {
        let mut wanted = Wanted {
            owner: room,
            is_new,
            kind: Kind::Hat,
            state: RoomHats::default(),
            is_incomplete: false,
        };

        for hat in source {
            let Hat { uri, title, .. } = hat;
            let mut users = vec![];
            for user in &hat.users {
                let holder = self.holder(user, false, room.as_str()).await?;
                users.extend(holder.map(Jid::into_bare));
            }

            let hue = hat.hue.as_deref().filter(|hue| hats::Hat::is_hue(hue));
            if let Err(reason) = wanted.state.add((uri, title, hue), users) {
                wanted.is_incomplete = true;
                let place = format_args!("{room}, {uri:.256}");
                self.report.lost(Kind::Hat, place, &reason);
            } else if hue.is_none() && hat.hue.is_some() {
                let what = format_args!("colour of the hat {uri}");
                self.report
                    .detail(what, room, "It is not an angle from 0 to 360.");
            }
        }
        self.merge_entries(wanted, earlier, async || Ok(None)).await
    }
}
