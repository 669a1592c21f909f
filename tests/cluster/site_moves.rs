//! A room and an account move between two sites, through the admin API.

use muster_tests::Stage;
use muster_tests::setup::{gather, listen_for};
use muster_tests::stage::Nodes;

use super::UserPair;

const HALL: &str = "hall@conference.capulet.lit";
const ROMEO: &str = "romeo@montague.lit";

#[test]
#[ignore = "slow: make test-all"]
fn a_room_moves_with_its_occupants_and_an_account_with_its_messages() {
    let sites = Nodes::sites(&[1, 1], "");
    let verona = sites.site(0);
    let mantua = sites.site(1);
    let mut at_verona = Stage::on(verona);
    let mut at_mantua = Stage::resume(&at_verona, mantua, vec![0]);
    let juliet = at_verona.enter("juliet@capulet.lit/balcony");
    let romeo = at_mantua.enter("romeo@montague.lit/orchard");
    gather(HALL, &[(&juliet, "Juliet"), (&romeo, "Romeo")]);
    let mut couple = UserPair {
        romeo,
        juliet,
        room: HALL.to_owned(),
        said: 0,
    };
    let room = at_verona.real(HALL);
    let account = at_verona.real(ROMEO);

    at_verona.scene("The room moves while its occupants talk");
    couple.talk();
    verona.begin_move(&room, "mantua");
    couple.talk();
    mantua.wait_for_home(&room, "mantua");
    couple.talk();
    couple.listen(0);

    at_verona.scene("Romeo moves, and Juliet writes to him meanwhile");
    verona.begin_move(&account, "verona");
    couple.romeo.hears_the_end("reset");
    couple.juliet.says(&format!(
        "<message to='{ROMEO}' type='chat'><body>Welcome</body></message>"
    ));
    verona.wait_for_home(&account, "verona");
    let romeo = at_verona.bind("romeo@montague.lit/orchard");
    romeo.says("<presence/>");
    listen_for(&romeo, |heard| String::from(heard).contains("Welcome"));
}
