use super::*;

const NOW: Timestamp = Timestamp(1_700_000_000_000);

fn upload() -> Upload {
    Upload {
        url: "https://files.capulet.lit/upload".into(),
        secret: [7; 32].into(),
        file_bytes_max: 1_000,
        account_bytes_max: 2_000,
        component_bytes_max: 3_000,
        days_max: 30,
        bucket: None,
    }
}

fn wanted(media_type: &str) -> UploadRequest {
    UploadRequest {
        bytes: 23_456,
        media_type: Some(media_type.into()),
        account: "juliet@capulet.lit".parse().ok(),
    }
}

/// The place and the query of an address.
fn parts(url: &str) -> (FileLocation, &str) {
    let (path, query) = url.split_once('?').unwrap_or((url, ""));
    let parts: Vec<_> = path
        .strip_prefix("https://files.capulet.lit/upload/")
        .unwrap()
        .split('/')
        .collect();
    (
        FileLocation::new(parts[0], parts[1], &decode(parts[2]).unwrap()).unwrap(),
        query,
    )
}

#[test]
fn any_node_verifies_a_slot_and_refuses_a_changed_one() {
    let upload = upload();
    let slot = upload.slot("très cool.jpg", &wanted("image/jpeg"), "1", NOW);
    assert!(
        slot.get.ends_with("/tr%C3%A8s%20cool.jpg") && slot.put.starts_with(&slot.get),
        "{slot:?}"
    );
    let (location, query) = parts(&slot.put);
    assert_eq!(
        upload.verify_slot(&location, query, NOW),
        Some(wanted("image/jpeg"))
    );
    // Some HTTP libraries write a query again.
    assert!(
        upload
            .verify_slot(&location, &query.replace("%2F", "/"), NOW)
            .is_some()
    );
    for (from, to) in [
        ("23456", "23457"),
        ("jpeg", "png"),
        ("juliet", "nurse"),
        ("account=", "other="),
        ("until=", "until=9"),
        ("signature=", "signature=x"),
    ] {
        assert_eq!(
            upload.verify_slot(&location, &query.replace(from, to), NOW),
            None,
            "{from}"
        );
    }
    let (other, _) = parts(
        &upload
            .slot("très cool.jpg", &wanted("image/jpeg"), "2", NOW)
            .get,
    );
    assert_eq!(upload.verify_slot(&other, query, NOW), None);
    assert_eq!(
        upload.verify_slot(&location, query, Timestamp(NOW.0 + 301_000)),
        None,
        "the slot has expired"
    );
    assert_eq!(upload.verify_slot(&location, "", NOW), None);
}

#[test]
fn the_type_of_an_upload_may_have_parameters() {
    assert!(wanted("image/jpeg").matches_type(Some("Image/JPEG; q=1")));
    assert!(!wanted("image/jpeg").matches_type(Some("text/html")));
    assert!(!wanted("image/jpeg").matches_type(None));
    assert!(
        UploadRequest {
            bytes: 1,
            media_type: None,
            account: None,
        }
        .matches_type(Some("text/html"))
    );
}

#[test]
fn names_of_files_are_harmless_and_keep_their_ending() {
    for (name, media_type, expected) in [
        ("../../etc/passwd", None, "passwd"),
        ("C:\\pictures\\a.png", None, "a.png"),
        ("..", None, "file"),
        ("", Some("image/png"), "file.png"),
        ("photo", Some("image/jpeg"), "photo.jpg"),
        ("photo.JPEG", Some("image/jpeg"), "photo.JPEG"),
        ("a\nb\0.txt", None, "ab.txt"),
        ("page.html", Some("text/html"), "page.html"),
    ] {
        let found = file_name(name, media_type);
        assert_eq!(found, expected);
        assert_eq!(file_name(&found, None), found, "the address is valid");
    }
    let long = file_name(&format!("{}.jpg", "è".repeat(300)), None);
    assert!(
        long.len() <= NAME_BYTES_MAX && long.ends_with("è.jpg"),
        "{long}"
    );
    assert_eq!(file_name(&long, None), long);
}

#[test]
fn an_address_that_no_slot_has_names_no_file() {
    let id = URL_SAFE_NO_PAD.encode([1; ID_BYTES]);
    assert!(FileLocation::new("19675", &id, "a.jpg").is_some());
    for (day, id, name) in [
        ("+19675", id.as_str(), "a.jpg"),
        ("019675", &id, "a.jpg"),
        ("..", &id, "a.jpg"),
        ("19675", "..", "a.jpg"),
        ("19675", &id[1..], "a.jpg"),
        ("19675", &id, ".."),
        ("19675", &id, "a/../b"),
        ("19675", &id, "a\0"),
    ] {
        assert_eq!(FileLocation::new(day, id, name), None, "{day}/{id}/{name}");
    }
}

#[test]
fn an_upload_to_a_bucket_is_bound_to_its_length_and_type() {
    let bucket = Bucket {
        url: "https://s3.capulet.lit/files".parse().unwrap(),
        region: "garage".into(),
        access_key: AccessKey::permanent("id", "secret").into(),
    };
    let upload = Upload {
        bucket: Some(bucket.clone()),
        ..upload()
    };
    let slot = upload.slot("a è.html", &wanted("text/html"), "1", NOW);
    // As botocore signs it.
    assert_eq!(
        slot.put,
        "https://s3.capulet.lit/files/19675/1HQcrKXqTXATu4evwagbEiA7/a%20%C3%A8.html?X-Amz-Algorithm=AWS4-HMAC-SHA256\
         &X-Amz-Credential=id%2F20231114%2Fgarage%2Fs3%2Faws4_request&X-Amz-Date=20231114T221320Z&X-Amz-Expires=300\
         &X-Amz-SignedHeaders=content-length%3Bcontent-type%3Bhost\
         &X-Amz-Signature=c04db8e9ce6420bf89c8cc898c08fef7634b431633ef93c232dd091a06fb0804"
    );
    let (location, _) = parts(&slot.get);
    let get = bucket.download_url("GET", &location, NOW);
    assert!(
        get.contains("response-content-disposition=attachment"),
        "{get}"
    );
}
