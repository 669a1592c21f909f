//! Commands that list connected users (XEP-0133 §4.15 to §4.17, §4.20 to §4.22). Every node of
//! every site is asked.

use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::{Cx, Responder};
use muster_proto::machine::{Ask, Env};
use muster_proto::ns;
use muster_proto::options::Domain;
use muster_proto::runtime_settings::OnlineUsers;
use muster_proto::stanza::StanzaError;

use super::Command;
use super::call::Call;
use super::reports::{list_form, max_items};

/// The accounts that a command counts or lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UserFilter {
    Online,
    Active,
    Idle,
}

/// Counts or lists the connected users.
#[derive(Clone, Copy)]
pub(super) struct Online {
    which: UserFilter,
    lists: bool,
    var: &'static str,
    label: &'static str,
}

macro_rules! online {
    ($($name:ident $which:ident $lists:literal $var:literal $label:literal;)*) => {
        $(pub(super) static $name: Online = Online {
            which: UserFilter::$which,
            lists: $lists,
            var: $var,
            label: $label,
        };)*
    };
}

online! {
    ONLINE_COUNT Online false "onlineusersnum" "The number of online users";
    ACTIVE_COUNT Active false "activeusersnum" "The number of active users";
    IDLE_COUNT Idle false "idleusersnum" "The number of idle users";
    ONLINE_LIST Online true "onlineuserjids" "The list of all online users";
    ACTIVE_LIST Active true "activeuserjids" "The list of active users";
    IDLE_LIST Idle true "activeuserjids" "The list of idle users";
}

impl Online {
    fn field(&self, users: OnlineUsers, max: usize) -> Field {
        let is_selected = |is_active: bool| match self.which {
            UserFilter::Online => true,
            UserFilter::Active => is_active,
            UserFilter::Idle => !is_active,
        };
        if self.lists {
            let mut accounts: Vec<_> = users
                .accounts
                .into_iter()
                .filter(|(_, is_active)| is_selected(*is_active))
                .collect();
            accounts.sort();
            let accounts = accounts.into_iter().map(|(account, _)| account).take(max);
            return Field::new(FieldKind::JidMulti, self.var)
                .label(self.label)
                .values(accounts);
        }
        let number = match self.which {
            UserFilter::Online => users.total(),
            UserFilter::Active => users.active,
            UserFilter::Idle => users.idle,
        };
        Field::text(self.var)
            .label(self.label)
            .value(number.to_string())
    }
}

impl<M: Responder> Command<M> for Online {
    fn form(&self, name: &str, _: &Domain, _: &Env<'_>) -> Option<Form> {
        self.lists.then(|| list_form(name))
    }

    fn run(&self, cx: &mut Cx<'_, '_, M>, call: Call, form: &Form) -> Result<(), StanzaError> {
        let max = max_items(form)?;
        let this = *self;
        let domain = call.domain().into();
        let count = |to| Ask::CountOnlineUsers(domain, to);
        cx.step.ask(count, move |_, mut users, step| {
            let unanswered = std::mem::take(&mut users.unanswered);
            let result = Form::new(FormKind::Result, ns::ADMIN).field(this.field(users, max));
            call.report_of_sites(result.to_element(), &unanswered, step);
        });
        Ok(())
    }
}
