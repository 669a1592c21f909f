//! No input makes a reader panic, and its work is linear. The tests count examined and allocated
//! bytes, not time.

use std::collections::{BTreeMap, BTreeSet};

use muster_mutation::{allocated, fuzz, repetitions, within};

use super::*;
use crate::input::{EXAMINED, VALUES_MAX};
use crate::model::NAME_BYTES_MAX;

/// How often a reader may examine each byte. A dump is read twice, each time with failed attempts.
const PASSES_MAX: usize = 64;
/// The memory for any input of these tests, in bytes. The sorter needs most of it.
const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The size of a sample for mutations, in bytes.
const SAMPLE_BYTES: usize = 8192;

/// A format, and the text around the place where the tests put damage.
struct Format {
    file: &'static str,
    head: &'static str,
    tail: &'static str,
    /// Pieces of its syntax.
    fragments: &'static [&'static str],
}

#[rustfmt::skip]
const XML: Format = Format {
    file: "a.xml",
    head: "<server-data><host jid='a.example'><user name='ada'>",
    tail: "</user><user name='bo'/></host></server-data>",
    fragments: &[
        "<a>", "</a>", "<a/>", "<a b='", "<p:a xmlns:p='n' p:b=''", "<user name='a'>", "</user>",
        "<archive>", "<result id='1'>", "<vCard xmlns='vcard-temp'>", "</vCard>", "<? ", "?>",
        "<!--", "-->", "<![CDATA[", "]]>", "<!a [", "<", ">", "'", "&", "&amp;", " ",
    ],
};

#[rustfmt::skip]
const LUA: Format = Format {
    file: "a%2eexample/archive/ada.list",
    head: "",
    tail: "\nitem({\n\tname = 'message'; key = 'last'; when = 1;\n});\n",
    fragments: &[
        "item(", "item({\n", "\nitem(", "});\n", "{", "}", "[", "]=", "name='a';", "1,", "a", "--",
        "'", "\"", "\\", "\\u{", ")", "\n", " ",
    ],
};

#[rustfmt::skip]
const ERLANG: Format = Format {
    file: "dump",
    head: "{tables,[]}.\n",
    tail: "\n{passwd,{<<\"bo\">>,<<\"a.example\">>},<<\"pw\">>}.\n",
    fragments: &[
        "{a}.", "{passwd,", "{<<\"a\">>,<<\"b\">>},", "{xmlel,<<\"a\">>,[],[", "\n{", "{", "}", "[",
        "]", "#{", "=>", "<<", ">>", "<", "\"", "'", "\\", "%", "1,", "a", ".", "\n", " ",
    ],
};

#[rustfmt::skip]
const SQL: Format = Format {
    file: "a.example.sql",
    head: "CREATE TABLE users (username text, password text);\nINSERT INTO users VALUES ('ada','pw'),",
    tail: "\nINSERT INTO users VALUES ('bo','pw');\n",
    fragments: &[
        "\nINSERT INTO users VALUES ", "\nCREATE TABLE t (", "\nCOPY users (a) FROM stdin;\n",
        "('a','b'),", "(f()),", "replace(", "\n(", "(", ")", "/*", "*/", "--", "$$", "$_$", "'", "E'",
        "\"", "`", "\\", "\\.", "a", ",", ";", "\t", "\n", " ",
    ],
};

impl Format {
    fn around(&self, text: &str) -> String {
        [self.head, text, self.tail].concat()
    }

    /// Mutates real files, and as many repetitions of the fragments. The path of a file can choose
    /// its reader.
    fn fuzz(&self, real: &[(&str, Vec<u8>)]) {
        let repeated = repetitions(self.fragments, real.len().max(100), SAMPLE_BYTES);
        let real = real.iter().cloned().cycle().take(repeated.len());
        let repeated = repeated
            .iter()
            .map(|it| (self.file, self.around(it).into()));
        let (files, samples): (Vec<_>, Vec<_>) = real.chain(repeated).unzip();

        let sources: BTreeMap<_, _> = BTreeSet::from_iter(&files)
            .into_iter()
            .map(|file| (*file, directory(&[(file, "")])))
            .collect();
        fuzz(&samples, MEMORY_BYTES_MAX, |index, bytes| {
            read(&sources[files[index]], files[index], bytes)
        });
    }

    /// Divides a real file before lines with this beginning. Each further part gets the head.
    fn parts(&self, text: &[u8], head: &str, beginning: &str) -> Vec<(&'static str, Vec<u8>)> {
        let mut parts = vec![Vec::new()];
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let is_full = parts.last().unwrap().len() > SAMPLE_BYTES;
            if is_full && line.starts_with(beginning.as_bytes()) {
                parts.push(head.into());
            }
            parts.last_mut().unwrap().extend_from_slice(line);
        }
        parts.into_iter().map(|part| (self.file, part)).collect()
    }
}

/// Reads a source with this file, and asserts the limit of the examined bytes. Returns whether the
/// source has no damage.
fn read(source: &TempDir, file: &str, bytes: &[u8]) -> bool {
    fs::write(source.path().join(file), bytes).unwrap();
    EXAMINED.set(0);

    let is_whole = || {
        let source = Source::open(source.path().to_str().unwrap(), &Options::default())?;
        source
            .read(&mut |_| {})?
            .try_fold(true, |is_whole, record| {
                let is_damaged =
                    matches!(record?, Record::Skipped(it) if it.damage != Damage::None);
                Ok::<_, Error>(is_whole && !is_damaged)
            })
    };
    let is_whole = is_whole().unwrap_or(false);

    let passes = EXAMINED.get() / bytes.len().max(SAMPLE_BYTES);
    assert!(
        passes <= PASSES_MAX,
        "each byte was examined {passes} times"
    );
    is_whole
}

fn file_of(case: &str, file: &str) -> Vec<u8> {
    fs::read(unpack(case).path().join(case).join(file)).unwrap()
}

#[test]
fn fuzz_xml() {
    let users = ["ada@harbour.example.xml", "ada@island.example.xml"];
    XML.fuzz(&users.map(|file| (file, file_of("prosody-xep0227", file))));
}

#[test]
fn fuzz_lua() {
    let files = [
        "harbour%2eexample/archive/ada.list",
        "harbour%2eexample/accounts/ada.dat",
        "harbour%2eexample/pep/ada.dat",
        "harbour%2eexample/roster/ada.dat",
        "conference%2eharbour%2eexample/config/board.dat",
        "conference%2eharbour%2eexample/muc_log/board.list",
    ];
    LUA.fuzz(&files.map(|file| (file, file_of("prosody-files", file))));
}

#[test]
fn fuzz_erlang() {
    let dump = file_of("ejabberd-mnesia", "ejabberd.dump");
    ERLANG.fuzz(&ERLANG.parts(&dump, ERLANG.head, "{"));
}

#[test]
fn fuzz_sql() {
    let unzip = |name: &str| run(Command::new("gzip").arg("-cd").arg(data(name)));
    let mut samples = vec![(SQL.file, file_of("ejabberd-sqlite", "island.example.sql"))];
    for server in ["ejabberd", "prosody"] {
        let mariadb = unzip(&format!("{server}-mariadb.sql.gz"));
        let postgres = unzip(&format!("{server}-postgres.sql.gz"));
        samples.extend(SQL.parts(&mariadb, "/*!40101 SET a=1 */;\n", "DROP TABLE"));
        samples.extend(SQL.parts(&postgres, "", "COPY "));
    }
    SQL.fuzz(&samples);
}

#[test]
fn four_times_the_damage_costs_at_most_five_times_the_work() {
    for (format, unit) in [
        (XML, "<? "),
        (XML, "<? <a/>"),
        (XML, "<!-- <a/>"),
        (XML, "<![CDATA[<a/>"),
        (XML, "<a><!a ["),
        (XML, "<a>"),
        (XML, "<a b='"),
        (XML, "<a>&</a>"),
        (LUA, "\nitem(x"),
        (LUA, "item({\n--"),
        (LUA, "\nitem({'\\"),
        (ERLANG, "{a}."),
        (ERLANG, "\n{\""),
        (ERLANG, "["),
        (SQL, "/* "),
        (SQL, "a/* "),
        (SQL, "(f()),"),
        (SQL, "\n(("),
        (SQL, "\nINSERT /*"),
        (SQL, "\nCREATE a"),
    ] {
        let source = directory(&[(format.file, "")]);
        let [small, large] = [1000, 4000].map(|count| {
            let text = format.around(&unit.repeat(count));
            let allocated = allocated(|| _ = read(&source, format.file, text.as_bytes()));
            (EXAMINED.get(), allocated)
        });
        assert!(
            large.0 <= 5 * small.0 && large.1 <= 5 * small.1,
            "{unit:?}: {small:?} and {large:?} bytes were examined and allocated"
        );
    }
}

#[test]
fn many_small_errors_leave_the_other_records_readable() {
    for (format, unit) in [
        (XML, "<? <a/>"),
        (XML, "<a><b></a>"),
        (LUA, "\nitem(x"),
        (ERLANG, "\n{\""),
        (SQL, "(f()),"),
    ] {
        let text = format.around(&unit.repeat(1000));
        let contents = Contents::of(directory(&[(format.file, &text)]).path());
        let has_last = contents.account("bo@a.example").is_some() || contents.ids() == ["last"];
        assert!(has_last && contents.skipped().len() >= 1000, "{unit:?}");
    }
}

#[test]
fn a_file_in_which_many_records_have_no_end_is_refused() {
    let source = directory(&[(XML.file, &XML.around(&"<!-- <a/>".repeat(1000)))]);
    let refusal = Contents::with(source.path().to_str().unwrap(), &Options::default());
    assert!(refusal.unwrap_err().to_string().contains("too damaged"));
}

#[test]
fn a_comment_without_an_end_is_reported() {
    let source = directory(&[(SQL.file, &SQL.around("('eve','pw');\n/* "))]);
    let contents = Contents::of(source.path());
    assert_eq!(contents.accounts().len(), 3);
    contents.assert_skipped(&["Its syntax is invalid"]);
}

#[test]
fn records_do_not_repeat_a_long_name() {
    let name = "a".repeat(100_000);
    let export = XML.around(&format!("</user><user name='{name}'><a/><a/>"));
    Contents::of(directory(&[(XML.file, &export)]).path()).assert_skipped(&["name is too long"]);

    let dump = ERLANG.around(&format!("{{passwd,{{\"{name}\",\"a.example\"}},\"pw\"}}."));
    let contents = Contents::of(directory(&[(ERLANG.file, &dump)]).path());
    let invalid = format!("{}\u{fffd}@a.example", &name[..NAME_BYTES_MAX]);
    assert_eq!(contents.accounts(), [&invalid, "bo@a.example"]);
}

#[test]
fn a_small_record_cannot_expand_to_much_memory() {
    let children = "<p:a/>".repeat(100_000);
    let xml = format!("<a xmlns:p='{}'>{children}</a>", "n".repeat(1000));
    let parsed = within(32 << 20, || Element::parse(&xml).map(|it| it.to_xml()));
    assert_eq!(parsed.err(), Some(input::TOO_LARGE));

    let json = format!("[\"\\\\\",{}0]", "0,".repeat(VALUES_MAX));
    let parsed = within(0, || prosody::lua::Value::of_row("json", &json));
    assert_eq!(parsed.err(), Some(input::TOO_MANY_PARTS));
}
