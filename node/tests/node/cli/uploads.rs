//! A wrong date or a missing mount loses no uploaded file.

use std::fs;

use muster_proto::accounts::files::{self, is_finished};
use muster_proto::archive::{ACCEPTED_DATE, AcceptedDate, next_id};
use muster_proto::machine::Timestamp;
use muster_proto::store::CLUSTER;
use muster_proto::upload::{IMPORTED_DAY, UploadRequest, UploadSlot, day};
use muster_server::node::Running;

use super::*;

fn scene() -> Scene {
    Scene::new(&format!(
        "[upload]\nstore = 'directory'\ndirectory = 'files'\nurl = 'http://{0}'\n\
         [[listener]]\nkind = 'upload'\naddress = '{0}'\ntls = 'none'\n",
        free_address()
    ))
}

/// A slot of this age in days.
fn slot(node: &Running, age: u64) -> UploadSlot {
    let now = muster_actors::now();
    let request = UploadRequest {
        bytes: 4,
        media_type: None,
        account: None,
    };
    let upload = node.system().unwrap().options().upload.clone().unwrap();
    upload.slot_of_day(day(now) - age, "a.txt", &request, "1", now)
}

fn put(slot: &UploadSlot) -> u16 {
    let response = http_client().put(&slot.put).send("rose").unwrap();
    response.status().as_u16()
}

fn get(slot: &UploadSlot) -> u16 {
    let response = http_client().get(&slot.get).call().unwrap();
    response.status().as_u16()
}

#[test]
fn a_server_that_starts_40_days_later_deletes_only_what_had_expired_before() {
    start_40_days_later(|scene, _, stopped| {
        scene.write_to_store(ACCEPTED_DATE.put(CLUSTER, &AcceptedDate::agreed(stopped)));
    });
}

#[test]
fn a_store_without_an_accepted_date_takes_that_of_its_newest_data() {
    start_40_days_later(|scene, fresh, stopped| {
        let id = next_id(0, stopped);
        scene.write_to_store(files::record("capulet.lit", id, &fresh.location));
        scene.write_to_store(ACCEPTED_DATE.clear(CLUSTER));
    });
}

/// `prepare` gets the last upload and the date of the stop.
fn start_40_days_later(prepare: impl Fn(&Scene, &UploadSlot, Timestamp)) {
    let scene = scene();
    let node = scene.run();
    let [fresh, expired] = [40, 72].map(|age| slot(&node, age));
    node.stop().unwrap();

    let paths = [&fresh, &expired].map(|it| {
        let day = scene
            .config()
            .upload
            .directory
            .join(it.location.day().to_string());
        fs::create_dir(&day).unwrap();
        fs::write(day.join(it.location.file()), "rose").unwrap();
        day
    });
    let stopped = muster_actors::now().before(Duration::from_hours(40 * 24));
    prepare(&scene, &fresh, stopped);

    let _node = scene.run();
    muster_kit::poll_until("the sweep", || paths[1].exists(), |exists| !exists);
    assert_eq!([get(&fresh), get(&expired)], [200, 404]);
}

#[test]
fn a_node_refuses_uploads_while_its_directory_is_not_mounted() {
    let scene = scene();
    let directory = scene.config().upload.directory;
    let unmounted = scene.folder.path().join("unmounted");
    let node = scene.run();
    let [first, second] = [1, 0].map(|age| slot(&node, age));
    assert_eq!(put(&first), 201);
    node.stop().unwrap();

    fs::rename(&directory, &unmounted).unwrap();
    fs::create_dir(&directory).unwrap();
    let check = scene.muster(&["check"], "");
    let check = String::from_utf8([check.stdout, check.stderr].concat()).unwrap();
    assert!(check.contains("Mount their file system"), "{check}");
    let node = scene.run();
    assert_eq!([put(&second), get(&first)], [503, 503]);

    // Only an empty directory can be replaced.
    fs::rename(&unmounted, &directory).unwrap();
    assert_eq!([get(&first), get(&second)], [200, 404]);
    let store = node.system().unwrap().storage();
    for (slot, expected) in [(&first, true), (&second, false)] {
        let finished = actix_rt::System::new().block_on(is_finished(&*store, &slot.location));
        assert_eq!(finished, Ok(expected));
    }
    assert_eq!(put(&second), 201);
}

#[test]
#[ignore = "slow: make test-all"]
fn the_first_backup_after_an_import_expects_its_files() {
    let scene = scene();
    let source = scene.folder.path().join("prosody");
    for (path, content) in [
        (
            "capulet%2elit/accounts/ann.dat",
            "return { password = 'a' };",
        ),
        ("http_upload/random/a.txt", "rose"),
    ] {
        let path = source.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    scene.says(&["import", text(&source)], "");

    let files = scene.config().upload.directory;
    fs::remove_dir_all(files.join(IMPORTED_DAY.to_string())).unwrap();
    let (_, refusal) = scene.refuses(&["backup", text(&source.join("backup"))], "");
    assert!(refusal.contains("1 uploaded files were not"), "{refusal}");
}
