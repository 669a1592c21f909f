//! Documents that must agree with the code: the DOAP file, and the worked feature of
//! `CONTRIBUTING.md`.

mod doap;
pub mod length_limit;

#[test]
fn the_guide_for_contributors_shows_the_tested_feature() {
    let block = format!("```rust\n{}```", include_str!("length_limit.rs"));
    let guide = include_str!("../../../../CONTRIBUTING.md");
    assert!(
        guide.contains(&block),
        "copy length_limit.rs into CONTRIBUTING.md"
    );
}
