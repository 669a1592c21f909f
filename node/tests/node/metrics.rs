//! docs/metrics.md lists every declared metric, with its kind, unit, labels and help. After a
//! change: `MUSTER_BLESS=1 cargo test --workspace --test node metrics` writes the list again.

use std::collections::BTreeMap;
use std::path::Path;

#[test]
fn every_metric_is_in_the_documentation() {
    let mut rows = BTreeMap::new();
    for metric in muster_metrics::all() {
        let name = metric.name;
        let unit = metric.unit().as_str();
        let help = metric.help.trim_end_matches('.');
        let kind = format!("{:?}", metric.kind).to_lowercase();
        let labels = metric
            .labels
            .iter()
            .map(|(label, _)| format!("`{label}`"))
            .collect::<Vec<_>>()
            .join(", ");
        assert!(!help.is_empty(), "{name} has no help");
        assert_eq!(
            name.ends_with("_total"),
            kind == "counter",
            "{name}: _total marks a counter"
        );
        let row = format!("| `{name}` | {kind} | {unit} | {labels} | {help} |\n");
        assert!(
            rows.insert(name, row).is_none(),
            "{name} has two declarations"
        );
    }
    assert!(rows.len() > 100, "{rows:?}");
    let list: String = rows.into_values().collect();
    let page = format!(
        "# Metrics\n\n`/metrics` has these metrics, in Prometheus' text format. [Monitoring](monitoring.md) has alert rules \
         and a dashboard for them. A test keeps this list true.\n\n| metric | kind | unit | labels | |\n|---|---|---|---|---|\n{list}"
    );
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
    if std::env::var_os("MUSTER_BLESS").is_some() {
        std::fs::write(&file, &page).unwrap();
    }
    assert_eq!(
        std::fs::read_to_string(&file).unwrap(),
        page,
        "MUSTER_BLESS=1 writes the list again"
    );
}
