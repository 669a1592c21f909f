//! The effect of the adapters of [`muster_proto::wire`] on the encoded bytes.

use muster_cluster::bench::{decode, payload};
use muster_proto::wire::{Since, VERSION, VariantSince, VersionGuard, known};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    name: String,
    count: u8,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct New {
    name: String,
    #[serde(default, with = "Since::<{ VERSION }>")]
    more: Vec<u8>,
    count: u8,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Change {
    One(u8),
    Two(#[serde(with = "VariantSince::<{ VERSION }>")] u8),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Changes {
    #[serde(serialize_with = "known")]
    changes: Vec<Change>,
}

#[test]
fn a_new_field_is_left_out_for_an_older_node() {
    let new = || New {
        name: "x".into(),
        more: vec![1, 2],
        count: 3,
    };
    let old = Old {
        name: "x".into(),
        count: 3,
    };
    {
        let _older = VersionGuard::new(VERSION - 1);
        assert_eq!(payload(&new()), payload(&old));
        assert_eq!(
            decode(&payload(&old).unwrap()),
            Some(New {
                more: vec![],
                ..new()
            })
        );
    }
    let _newer = VersionGuard::new(VERSION);
    assert_eq!(decode(&payload(&new()).unwrap()), Some(new()));
    assert!(decode::<Old>(&payload(&new()).unwrap()).is_none());
}

#[test]
fn a_field_that_has_a_name_is_always_there() {
    let _older = VersionGuard::new(VERSION - 1);
    let new = New {
        name: "x".into(),
        more: vec![1],
        count: 3,
    };
    assert_eq!(
        serde_json::from_str::<New>(&serde_json::to_string(&new).unwrap()).unwrap(),
        new
    );
    assert_eq!(
        serde_json::from_str::<New>(r#"{"name":"x","count":3}"#).unwrap(),
        New {
            more: vec![],
            ..new
        }
    );
}

#[test]
fn a_new_variant_cannot_be_written_for_an_older_node_and_a_list_leaves_it_out() {
    let record = || Changes {
        changes: vec![Change::One(1), Change::Two(2), Change::One(3)],
    };
    {
        let _older = VersionGuard::new(VERSION - 1);
        assert!(payload(&Change::Two(2)).is_none() && payload(&Change::One(2)).is_some());
        let changes = vec![Change::One(1), Change::One(3)];
        assert_eq!(
            decode(&payload(&record()).unwrap()),
            Some(Changes { changes })
        );
    }
    let _newer = VersionGuard::new(VERSION);
    assert_eq!(decode(&payload(&record()).unwrap()), Some(record()));
}
