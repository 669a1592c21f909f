//! The results: the samples as JSON, their medians as tables, and a plot of the ratios.

use std::collections::BTreeMap;
use std::path::Path;

use muster_testbed::chart::{Anchor, COLOURS, Canvas, Scale};
use serde::Serialize;

use super::Feature;
use super::server::{Kind, Subject};
use crate::compare::server::write;

/// One node should need at most this share of the better peer's CPU time.
const RATIO_MAX: f64 = 0.5;
/// Ten times the data should cost at most this multiple.
const GROWTH_MAX: f64 = 12.0;
/// A smaller CPU time is noise, so no quotient has a smaller part.
const CPU_MS_MIN: f64 = 1.0;

/// The cost of an operation.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Cost {
    pub(super) cpu_ms: f64,
    pub(super) elapsed_ms: f64,
    /// The largest growth of the memory.
    pub(super) memory_bytes: u64,
}

/// One run of an operation.
pub(super) struct Operation {
    pub(super) name: String,
    pub(super) cost: Result<Cost, String>,
}

/// One run of a feature at one size.
pub(super) struct Outcome {
    operations: Vec<Operation>,
    /// The error that has ended the feature early.
    error: Option<String>,
}

impl Outcome {
    pub(super) fn new(operations: Vec<Operation>, result: anyhow::Result<()>) -> Self {
        let error = result.err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            eprintln!("    FAILED: {error}");
        }
        Self { operations, error }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some() || self.operations.iter().any(|it| it.cost.is_err())
    }
}

/// One run of an operation on one server.
#[derive(Serialize)]
struct Sample {
    server: String,
    feature: &'static str,
    /// `None`: the feature has ended early, so its remaining operations have failed.
    operation: Option<String>,
    size: usize,
    cost: Result<Cost, String>,
}

/// An operation of a feature.
struct Row {
    feature: &'static str,
    operation: String,
    unit: &'static str,
    sizes: Vec<usize>,
}

/// The result of an operation on one server at one size.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Cell {
    /// The server does not have the operation.
    Absent,
    Failed,
    Median(f64),
}

impl Cell {
    fn value(self) -> Option<f64> {
        match self {
            Self::Median(value) => Some(value),
            Self::Absent | Self::Failed => None,
        }
    }

    fn text(self) -> String {
        match self {
            Self::Absent => "–".into(),
            Self::Failed => "**failed**".into(),
            Self::Median(value) if value < 10.0 => format!("{value:.1}"),
            Self::Median(value) => format!("{value:.0}"),
        }
    }
}

/// All results so far.
#[derive(Default, Serialize)]
pub(super) struct Report {
    versions: BTreeMap<String, String>,
    samples: Vec<Sample>,
    #[serde(skip)]
    columns: Vec<Subject>,
    /// The features in the order of their first run, each with its sizes.
    #[serde(skip)]
    features: Vec<(&'static Feature, Vec<usize>)>,
}

impl Report {
    pub(super) fn name_version(&mut self, subject: &Subject, version: &str) {
        self.versions.insert(subject.name(), version.to_owned());
    }

    pub(super) fn add(
        &mut self,
        subject: &Subject,
        feature: &'static Feature,
        size: usize,
        outcome: Outcome,
    ) {
        if !self.columns.iter().any(|it| it.name() == subject.name()) {
            self.columns.push(subject.clone());
        }
        let mut features = self.features.iter_mut();
        match features.find(|(it, _)| it.name == feature.name) {
            Some((_, sizes)) if sizes.contains(&size) => {}
            Some((_, sizes)) => sizes.push(size),
            None => self.features.push((feature, vec![size])),
        }

        let operations = outcome.operations.into_iter();
        let results = operations.map(|it| (Some(it.name), it.cost));
        let results = results.chain(outcome.error.map(|error| (None, Err(error))));
        self.samples.extend(results.map(|(operation, cost)| Sample {
            server: subject.name(),
            feature: feature.name,
            operation,
            size,
            cost,
        }));
    }

    pub(super) fn write(&self, directory: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(directory)?;
        let json = serde_json::to_string_pretty(self)?;
        write(&directory.join("wide.json"), &json)?;
        write(&directory.join("wide.md"), &self.markdown())?;
        write(&directory.join("wide.svg"), &self.plot())
    }

    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for (feature, sizes) in &self.features {
            let mut operations = Vec::new();
            let samples = self.samples.iter().filter(|it| it.feature == feature.name);
            for name in samples.filter_map(|it| it.operation.as_deref()) {
                if !operations.contains(&name) {
                    operations.push(name);
                }
            }
            if operations.is_empty() {
                operations.push("preparation");
            }

            rows.extend(operations.into_iter().map(|operation| Row {
                feature: feature.name,
                operation: operation.to_owned(),
                unit: feature.unit,
                sizes: sizes.clone(),
            }));
        }
        rows
    }

    /// The median of a figure. The cell has failed if one run of the operation has.
    fn cell(&self, row: &Row, subject: &Subject, size: usize, figure: fn(&Cost) -> f64) -> Cell {
        let server = subject.name();
        let is_here = |it: &&Sample| (it.feature, it.size) == (row.feature, size);
        let samples = self.samples.iter().filter(is_here);
        let mut samples = samples.filter(|it| it.server == server);

        let own = samples.clone();
        let own = own.filter(|it| it.operation.as_ref() == Some(&row.operation));
        let values: Option<Vec<_>> = own.map(|it| it.cost.as_ref().ok().map(figure)).collect();
        match values {
            None => Cell::Failed,
            Some(mut values) if !values.is_empty() => {
                values.sort_by(f64::total_cmp);
                Cell::Median(values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]))
            }
            Some(_) if samples.any(|it| it.operation.is_none()) => Cell::Failed,
            Some(_) => Cell::Absent,
        }
    }

    fn cpu(&self, row: &Row, subject: &Subject, size: usize) -> Cell {
        self.cell(row, subject, size, |cost| cost.cpu_ms)
    }

    /// The CPU time of Muster divided by that of the better peer.
    fn ratio(&self, row: &Row, subject: &Subject, size: usize) -> Option<f64> {
        let peers = self.columns.iter().filter(|it| !it.kind.is_muster());
        let times = peers.filter_map(|peer| self.cpu(row, peer, size).value());
        let own = self.cpu(row, subject, size).value()?;
        Some(quotient(own, times.min_by(f64::total_cmp)?))
    }

    /// The tables of the CPU times, of the ratios and of the memory, and the errors.
    pub(super) fn markdown(&self) -> String {
        let all: Vec<_> = self.columns.iter().collect();
        let musters = self.columns.iter().filter(|it| it.kind.is_muster());
        let musters: Vec<_> = musters.collect();

        let cpu = self.table(&all, |row, subject| self.cpu_text(row, subject));
        let ratios = self.table(&musters, |row, subject| self.ratio_text(row, subject));
        let memory = self.table(&all, |row, subject| {
            let megabytes = |cost: &Cost| cost.memory_bytes as f64 / 1e6;
            per_size(row, |size| self.cell(row, subject, size, megabytes).text())
        });

        let error = |it: &Sample| {
            let error = it.cost.as_ref().err()?.replace(['\n', '`'], " ");
            let operation = it.operation.as_deref().unwrap_or("preparation");
            let place = format!("{}, {} {}, {operation}", it.server, it.feature, it.size);
            Some(format!("- {place}: `{error}`\n"))
        };
        let sections = [
            (
                format!(
                    "CPU milliseconds at each size, and their growth. Bold: Muster's growth is above {GROWTH_MAX}."
                ),
                cpu,
            ),
            (
                format!(
                    "Muster's CPU time divided by that of the better peer. Bold: one node is above {RATIO_MAX}."
                ),
                ratios,
            ),
            ("The growth of the memory, in MB.".into(), memory),
            (
                "Failures:".into(),
                self.samples.iter().filter_map(error).collect(),
            ),
        ];
        let sections = sections.iter().filter(|(_, body)| !body.is_empty());
        let sections = sections.map(|(title, body)| format!("{title}\n\n{body}"));
        sections.collect::<Vec<_>>().join("\n")
    }

    fn cpu_text(&self, row: &Row, subject: &Subject) -> String {
        let times = per_size(row, |size| self.cpu(row, subject, size).text());
        let values = row.sizes.iter();
        let values: Vec<_> = values
            .map(|it| self.cpu(row, subject, *it).value())
            .collect();
        let [Some(usual), Some(large)] = values[..] else {
            return times;
        };

        let growth = quotient(large, usual);
        let is_missed = subject.kind.is_muster() && growth > GROWTH_MAX;
        format!("{times} ({})", bold_if(is_missed, format!("×{growth:.1}")))
    }

    fn ratio_text(&self, row: &Row, subject: &Subject) -> String {
        per_size(row, |size| match self.ratio(row, subject, size) {
            Some(ratio) => bold_if(
                subject.kind != Kind::Cluster && ratio > RATIO_MAX,
                format!("{ratio:.2}"),
            ),
            None => Cell::Absent.text(),
        })
    }

    /// A table without its empty rows. It is empty if all rows are.
    fn table(&self, columns: &[&Subject], cell: impl Fn(&Row, &Subject) -> String) -> String {
        let line = |row: &Row| {
            let cells: Vec<_> = columns.iter().map(|it| cell(row, it)).collect();
            let sizes = per_size(row, |size| size.to_string());
            let name = format!("{}: {} | {sizes} {}", row.feature, row.operation, row.unit);
            let is_filled = cells.iter().any(|it| *it != Cell::Absent.text());
            is_filled.then(|| format!("| {name} | {} |\n", cells.join(" | ")))
        };
        let lines: String = self.rows().iter().filter_map(line).collect();
        if lines.is_empty() {
            return lines;
        }

        let names: Vec<_> = columns.iter().map(|it| it.name()).collect();
        let rule = "---:|".repeat(names.len());
        let names = names.join(" | ");
        format!("| operation | size | {names} |\n|---|---|{rule}\n{lines}")
    }

    /// For each operation and each single node of the present build, the worse of its two ratios.
    fn plot(&self) -> String {
        const LEFT: f64 = 340.0;
        const TOP: f64 = 76.0;
        const WIDTH: f64 = 480.0;
        const LINE: f64 = 17.0;

        let is_shown = |it: &&Subject| it.kind.is_muster() && it.kind.nodes() == 1 && !it.is_before;
        let columns: Vec<_> = self.columns.iter().filter(is_shown).collect();
        let worse = |row: &Row, subject: &Subject| {
            let ratios = row.sizes.iter();
            let ratios = ratios.filter_map(|size| self.ratio(row, subject, *size));
            ratios.max_by(f64::total_cmp)
        };
        let mut rows = self.rows();
        rows.retain(|row| columns.iter().any(|it| worse(row, it).is_some()));

        let scale = Scale::logarithmic(0.001, 10.0);
        let x = |ratio: f64| LEFT + WIDTH * scale.position(ratio);
        let bottom = TOP + LINE * rows.len() as f64;
        let mut canvas = Canvas::new(LEFT + WIDTH + 30.0, bottom + 16.0);
        let title = "CPU time of one node, divided by that of the better peer";
        canvas.text(16.0, 24.0, Anchor::Start, "title", title);
        for tick in scale.ticks().into_iter().chain([RATIO_MAX]) {
            canvas.grid((x(tick), TOP), (x(tick), bottom));
            canvas.text(x(tick), TOP - 6.0, Anchor::Middle, "", &tick.to_string());
        }
        canvas.line(&[(x(RATIO_MAX), TOP), (x(RATIO_MAX), bottom)], COLOURS[3]);

        for (number, row) in rows.iter().enumerate() {
            let y = TOP + LINE * (number as f64 + 0.5);
            let name = format!("{}: {}", row.feature, row.operation);
            canvas.text(LEFT - 8.0, y + 4.0, Anchor::End, "", &name);
            canvas.grid((LEFT, y), (LEFT + WIDTH, y));
            for (subject, colour) in columns.iter().zip(COLOURS) {
                if let Some(ratio) = worse(row, subject) {
                    let meaning = format!("{}: {ratio:.2}", subject.name());
                    canvas.rectangle((x(ratio) - 3.0, y - 5.0), (6.0, 10.0), colour, &meaning);
                }
            }
        }

        for (number, (subject, colour)) in columns.iter().zip(COLOURS).enumerate() {
            let left = LEFT + 100.0 * number as f64;
            canvas.rectangle((left, 38.0), (6.0, 10.0), colour, "");
            canvas.text(left + 12.0, 47.0, Anchor::Start, "", &subject.name());
        }
        canvas.finish()
    }
}

fn quotient(dividend: f64, divisor: f64) -> f64 {
    dividend.max(CPU_MS_MIN) / divisor.max(CPU_MS_MIN)
}

fn bold_if(is_bold: bool, text: String) -> String {
    if is_bold { format!("**{text}**") } else { text }
}

/// The texts for the sizes of a row, or one dash if it has no result.
fn per_size(row: &Row, text: impl Fn(usize) -> String) -> String {
    let texts: Vec<_> = row.sizes.iter().map(|size| text(*size)).collect();
    if texts.iter().all(|it| *it == Cell::Absent.text()) {
        return Cell::Absent.text();
    }
    texts.join(" / ")
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    const FEATURE: Feature = Feature {
        name: "roster",
        size: 1,
        unit: "contacts",
        runs_on: Kind::any,
        run: |_, _| Ok(()),
    };

    /// A report of runs of one operation. A run without a CPU time has failed in its preparation.
    fn report(runs: &[(Kind, usize, Option<f64>)]) -> Report {
        let mut report = Report::default();
        for &(kind, size, cpu_ms) in runs {
            let subject = Subject {
                kind,
                program: "muster".into(),
                is_before: false,
            };
            let operation = cpu_ms.map(|cpu_ms| Operation {
                name: "get".into(),
                cost: Ok(Cost {
                    cpu_ms,
                    elapsed_ms: 0.0,
                    memory_bytes: 0,
                }),
            });
            let result = cpu_ms.map(drop).ok_or_else(|| anyhow!("no login"));
            let outcome = Outcome::new(operation.into_iter().collect(), result);
            report.add(&subject, &FEATURE, size, outcome);
        }
        report
    }

    #[test]
    fn the_table_has_medians_and_marks_each_missed_aim() {
        let report = report(&[
            (Kind::Sqlite, 1, Some(90.0)),
            (Kind::Sqlite, 1, Some(20.0)),
            (Kind::Sqlite, 1, Some(10.0)),
            (Kind::Sqlite, 10, Some(300.0)),
            (Kind::Ejabberd, 1, Some(80.0)),
            (Kind::Ejabberd, 10, Some(400.0)),
            (Kind::Prosody, 1, Some(50.0)),
            (Kind::Prosody, 10, None),
        ]);
        let markdown = report.markdown();

        for line in [
            "| roster: get | 1 / 10 contacts | 20 / 300 (**×15.0**) | 80 / 400 (×5.0) | 50 / **failed** |",
            "| roster: get | 1 / 10 contacts | 0.40 / **0.75** |",
            "- prosody, roster 10, preparation: `no login`",
        ] {
            assert!(markdown.contains(line), "{markdown}");
        }
        assert!(report.plot().contains("sqlite: 0.75"));
    }
}
