//! Reads a list that has an address and one value, such as a password, in each row.
//!
//! A list is either plain lines or a spreadsheet's CSV. Its header decides that, or else the
//! character after its first address. No error quotes the list, because any cell can be a password.

/// The names of the column with addresses. If a header has several, the earliest one here counts.
const ADDRESS_COLUMNS: &[&str] = &[
    "jid",
    "address",
    "adresse",
    "account",
    "user",
    "username",
    "user name",
    "benutzer",
    "login",
    "email",
    "e-mail",
];
/// The separators of a spreadsheet's cells.
const SEPARATORS: [char; 3] = [',', ';', '\t'];
/// The characters that people type between the address and the value of a plain line.
const TYPED_SEPARATORS: [char; 5] = [',', ';', '|', ':', '='];

/// The length of a line, in bytes. It limits the memory for the cells of a row.
const LINE_BYTES_MAX: usize = 1 << 20;
/// The number of lines that can precede the header or the first address, without comments.
const TITLE_LINES_MAX: usize = 1000;

/// The number of a line, and the problem in it.
#[derive(Debug, thiserror::Error)]
#[error("line {0} {1}")]
pub struct LineError(pub usize, pub &'static str);

/// A row of a list.
pub struct Entry {
    /// The line at which the row begins, from 1.
    pub line: usize,
    /// The address as it is written.
    pub address: String,
    /// The value without white space around it. It can be empty.
    pub value: String,
}

/// How the rows of a list are written.
#[derive(Default)]
struct Layout {
    /// The separator of CSV. `None` stands for plain lines.
    separator: Option<char>,
    header: Option<Header>,
}

/// The line of a header, its number of columns, and the positions of the two that are read.
struct Header {
    line: usize,
    width: usize,
    address: usize,
    value: usize,
}

/// Reads a list. `value_columns` are the names that a header can have for the value, in lower case.
///
/// # Errors
/// A row can be read in more than one way.
pub fn parse(text: &str, value_columns: &[&str]) -> Result<Vec<Entry>, LineError> {
    let mut entries = Vec::new();
    for_each(text.to_owned(), value_columns, |entry| {
        entries.push(entry);
        Ok::<_, LineError>(())
    })?;
    Ok(entries)
}

/// Like [`parse`], but keeps no row, and ends at the first error. An error can follow the last row.
///
/// # Errors
/// A row can be read in more than one way, or `visit` has refused it.
pub fn for_each<E: From<LineError>>(
    text: String,
    value_columns: &[&str],
    mut visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let text = with_line_feeds(text);
    if let Some(index) = text.lines().position(|line| line.len() > LINE_BYTES_MAX) {
        return Err(LineError(index + 1, "is longer than 1 MiB").into());
    }
    let Layout { separator, header } = Layout::of(&text, value_columns);

    // The lines above a header are a title.
    let skipped = header.as_ref().map_or(0, |header| header.line);
    let body = text.splitn(skipped + 1, '\n').nth(skipped).unwrap_or("");

    let visit = |entry: Entry| {
        entry.check()?;
        visit(entry)
    };
    match separator {
        Some(separator) => csv_rows(body, skipped, separator, header.as_ref(), visit),
        None => plain_rows(body, skipped, visit),
    }
}

/// Ends each line with a line feed alone. It makes no copy of the text.
fn with_line_feeds(text: String) -> String {
    if !text.contains('\r') {
        return text;
    }

    let mut bytes = text.into_bytes();
    let mut previous = 0;
    bytes.retain_mut(|byte| {
        let is_second = (previous, *byte) == (b'\r', b'\n');
        previous = *byte;
        if *byte == b'\r' {
            *byte = b'\n';
        }
        !is_second
    });
    String::from_utf8(bytes).expect("only ASCII characters have changed")
}

impl Layout {
    fn of(text: &str, value_columns: &[&str]) -> Self {
        let mut lines = (1..)
            .zip(text.lines())
            .filter(|(_, text)| !matches!(text.trim_start().as_bytes(), [] | [b'#', ..]))
            .take(TITLE_LINES_MAX);
        let layout = lines.find_map(|(line, text)| match text.split_once('@') {
            Some((_, rest)) => Some(Self::after_address(rest)),
            None => Self::with_header(line, text, value_columns),
        });
        layout.unwrap_or_default()
    }

    /// The layout of a list whose first address continues with this text after its `@`.
    fn after_address(rest: &str) -> Self {
        let end = rest.find(|it: char| it.is_whitespace() || SEPARATORS.contains(&it));
        let (domain, rest) = rest.split_at(end.unwrap_or(rest.len()));
        // A tab also separates the parts of a plain line, in which a quote is an ordinary character.
        let is_csv = |it: &char| matches!(it, ',' | ';') || *it == '\t' && domain.ends_with('"');
        Self {
            separator: rest.chars().next().filter(is_csv),
            header: None,
        }
    }

    /// The layout of a list if this line is its header.
    fn with_header(line: usize, text: &str, value_columns: &[&str]) -> Option<Self> {
        let text = text.to_lowercase();
        let header = |cells: Vec<&str>| {
            let position = |name: &&str| {
                let mut names = cells.iter().map(|cell| cell.trim().trim_matches('"'));
                names.position(|it| it == *name)
            };
            Some(Header {
                line,
                width: cells.len(),
                address: ADDRESS_COLUMNS.iter().find_map(position)?,
                value: value_columns.iter().find_map(position)?,
            })
        };

        let of_csv = SEPARATORS.into_iter().find_map(|separator| {
            Some((Some(separator), header(text.split(separator).collect())?))
        });
        let of_plain = header(text.split_whitespace().collect())
            .filter(|it| (it.address, it.width) == (0, 2))
            .map(|it| (None, it));
        of_csv.or(of_plain).map(|(separator, header)| Self {
            separator,
            header: Some(header),
        })
    }
}

/// Reads plain lines that follow `skipped` lines of their file.
fn plain_rows<E: From<LineError>>(
    text: &str,
    skipped: usize,
    mut visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let rows = (skipped + 1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, text)| !text.is_empty() && !text.starts_with('#'))
        .map(|(line, text)| plain_row(line, text));
    rows.clone().try_for_each(|entry| visit(entry?))?;

    // A generated password can begin with any character. So a sign can only be a separator if all
    // values begin with it.
    let mut filled = rows.flatten().filter(|it| !it.value.is_empty());
    if let Some(first) = filled.next()
        && let Some(sign) = leading_sign(&first.value)
        && filled.all(|it| it.value.starts_with(sign))
    {
        return Err(unclear_separator(first.line).into());
    }
    Ok(())
}

fn plain_row(line: usize, text: &str) -> Result<Entry, LineError> {
    let (address, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let value = rest.trim_start();

    // In aligned columns, only one space may follow the longest address.
    if value.contains('\t') || value.split(char::is_whitespace).skip(1).any(str::is_empty) {
        return Err(LineError(
            line,
            "has a further column, or a value with a tab or several spaces in a row. \
             Remove the column, or save the list as CSV with a header that names all columns",
        ));
    }
    if let Some(rest) = value.strip_prefix(TYPED_SEPARATORS)
        && rest.starts_with(char::is_whitespace)
    {
        return Err(unclear_separator(line));
    }
    Ok(Entry::new(line, address, value))
}

/// The beginning of a value that looks like a separator, such as `,` or the word `->`.
fn leading_sign(value: &str) -> Option<&str> {
    if value.starts_with(TYPED_SEPARATORS) {
        return value.get(..1);
    }
    let (word, _) = value.split_once(char::is_whitespace)?;
    (!word.contains(char::is_alphanumeric)).then_some(word)
}

fn unclear_separator(line: usize) -> LineError {
    LineError(
        line,
        "has a sign after its address that can be a separator or a part of the value. \
         Remove the sign, or save the list as CSV with no space before its commas",
    )
}

/// Reads CSV that follows `skipped` lines of its file.
fn csv_rows<E: From<LineError>>(
    text: &str,
    skipped: usize,
    separator: char,
    header: Option<&Header>,
    mut visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let records = csv::ReaderBuilder::new()
        .delimiter(separator as u8)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes())
        .into_records();

    for record in records {
        let record = record.map_err(|_| LineError(skipped + 1, "does not begin valid CSV"))?;
        // The position of a record is before the empty lines that precede it.
        let line = record.position().map_or(0, |it| {
            let rest = text.bytes().skip(it.byte() as usize);
            skipped + it.line() as usize + rest.take_while(|byte| *byte == b'\n').count()
        });

        let is_filled = |cell: &str| !cell.trim().is_empty();
        let Some(first) = record.iter().position(is_filled) else {
            continue;
        };
        let (address, value, width) = header.map_or((first, first + 1, first + 2), |it| {
            (it.address, it.value, it.width)
        });
        let cell = |index| record.get(index).unwrap_or_default();
        if value != 0 && cell(0).trim_start().starts_with('#') {
            continue;
        }

        // An open quote in any cell would hide the rows after it.
        let hides_rows = |cell: &str| cell.split_once('\n').is_some_and(|it| it.1.contains('@'));
        if cell(value).contains('\n') || record.iter().any(hides_rows) {
            return Err(LineError(line, "has a quote that does not end in that line").into());
        }
        if record.iter().skip(width).any(is_filled) || cell(value).trim().contains('\t') {
            return Err(further_column(line).into());
        }
        visit(Entry::new(line, cell(address), cell(value)))?;
    }
    Ok(())
}

fn further_column(line: usize) -> LineError {
    LineError(
        line,
        "has a further column. Remove it, or save the list as CSV with a header that names all columns",
    )
}

impl Entry {
    fn new(line: usize, address: &str, value: &str) -> Self {
        Self {
            line,
            address: address.trim().to_owned(),
            value: value.trim().to_owned(),
        }
    }

    /// Refuses a value with quotes that can belong either to it or to the layout.
    fn check(&self) -> Result<(), LineError> {
        let value = &self.value;
        if value.len() > 1 && value.starts_with('"') && value.ends_with('"') {
            return Err(LineError(
                self.line,
                "has quotes that can be a part of the value. Remove them, or save the list as CSV with commas",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let entries = parse(text, &["password"]).map_err(|error| error.to_string())?;
        let text = |it: &Entry| format!("{}|{}", it.address, it.value);
        Ok(entries.iter().map(text).collect())
    }

    #[test]
    fn each_layout_gives_the_same_entries() {
        for text in [
            "a@x p, \"q\";r\nb@x #s\n",
            "# address,password\r a@x     p, \"q\";r \r\rb@x\t\t#s\t",
            "Address   Password\na@x\u{a0}p, \"q\";r\nb@x #s",
            "a@x,\"p, \"\"q\"\";r\",\r\n,,\r\n# note\r\nb@x, #s\r\n",
            ";a@x;\"p, \"\"q\"\";r\"\n;b@x;#s",
            "\"a@x\"\t\"p, \"\"q\"\";r\"\n\"b@x\"\t\"#s\"",
            "Users;;\n\n\"Password\";Email;JID\n\"p, \"\"q\"\";r\";e@y;a@x\n#s;\"two\nlines\";b@x",
        ] {
            assert_eq!(read(text).unwrap(), ["a@x|p, \"q\";r", "b@x|#s"], "{text}");
        }
    }

    #[test]
    fn a_value_can_look_like_a_layout_where_the_list_is_clear() {
        assert_eq!(read("a,b@x ,p\nc@x q").unwrap(), ["a,b@x|,p", "c@x|q"]);
        assert_eq!(read("a@x,\", p  q\"").unwrap(), ["a@x|, p  q"]);
    }

    #[test]
    fn an_ambiguous_row_is_named() {
        for (text, expected) in [
            ("a@x\tp\tAnn Lee", "line 1 has a further column"),
            ("a@x   p   Ann Lee", "line 1 has a further column"),
            ("a@x,p\r\n\r\n\r\nb@x,,Bob", "line 4 has a further column"),
            ("Title\njid,password\n\na@x,p,q", "line 4 has a further"),
            ("a@x,\"p\n", "line 1 has a quote that"),
            (
                "jid,password,name\na@x,p,\"A\nb@x,q,B",
                "line 2 has a quote",
            ),
            ("a@x\t\"p\"", "line 1 has quotes"),
            ("a@x, \"p\"", "line 1 has quotes"),
            ("a@x p    Ann Lee", "line 1 has a further column"),
            ("a@x p\u{a0} Ann", "line 1 has a further column"),
            ("a@x , p", "line 1 has a sign"),
            ("a@x ,p\nb@x ,q", "line 1 has a sign"),
            ("a@x -> p\nb@x -> q", "line 1 has a sign"),
            ("a@x p\nb@x | q", "line 2 has a sign"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
