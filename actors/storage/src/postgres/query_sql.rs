//! The SQL of each query. Owners and fields are `BYTEA`, because they can contain any character,
//! and are sorted by their bytes.

use super::function::{Source, statements};
use super::long_fields::{digest, prefix};

/// The function for queries. Each row has the index of its query, and some of a name, a number and
/// a value. A joined call continues a page that is not full.
pub(super) const SOURCE: Source = Source {
    name: "muster_read",
    returns: "TABLE (row_query INT, row_name BYTEA, row_number BIGINT, row_value BYTEA) STABLE",
    body: "DECLARE i INT := 1; returned BIGINT; BEGIN WHILE i <= cardinality(_statement) LOOP
            $statement;
            IF _joined[i] > 0 THEN
                GET DIAGNOSTICS returned = ROW_COUNT;
                IF returned < _limit[i] THEN _limit[i + 1] := _limit[i] - returned; ELSE i := i + 1; END IF;
            END IF;
            i := i + 1;
        END LOOP; END",
    prefix: "RETURN QUERY SELECT _request[i], ",
    statements: STATEMENTS,
};

/// The entries of a page of `$log`, in this order.
macro_rules! page {
    ($order:literal) => {
        concat!(
            "$log AND id > _id[i] AND id < _before[i] ORDER BY id ",
            $order,
            " LIMIT _limit[i]"
        )
    };
}

/// The entries with a tag in the periods between the bounds of a page.
macro_rules! conversation {
    () => {
        "$archive AND tag = _tag[i] AND (id >> 28)::INT BETWEEN _id[i] >> 28 AND _before[i] >> 28"
    };
}

/// A page of the entries with a tag. The index of tags orders only periods. So the block finds the
/// last period of the page, and sorts the entries up to its end. `ORDER BY period` keeps the
/// planner from the primary key, which would read all entries.
///
/// The first period can have entries outside the page, so the sample has 16 more. If one period
/// fills the sample, each page would sort that whole burst. The block then tries the primary key.
macro_rules! tagged {
    ($order:literal, $last:literal, $up_to:literal, $from_burst:literal) => {
        concat!(
            "DECLARE wanted BIGINT := least(_limit[i], 1 << 30);
                is_burst BOOLEAN; is_sample_short BOOLEAN; last_period BIGINT; BEGIN
            SELECT count(*) = wanted + 16 AND min(period) = max(period),
                count(*) FILTER (WHERE id <= _id[i] OR id >= _before[i]) > 16, ",
            $last,
            " INTO is_burst, is_sample_short, last_period FROM (SELECT id, (id >> 28)::INT AS period FROM ",
            conversation!(),
            " ORDER BY period ",
            $order,
            " LIMIT wanted + 16) AS sample;
            IF is_burst THEN
                RETURN QUERY SELECT _request[i], NULL::BYTEA, id, value FROM (SELECT id, value, count(*) OVER () AS total
                FROM (SELECT id, value FROM (SELECT id, tag, value FROM $archive AND id > _id[i] AND id < _before[i] AND ",
            $from_burst,
            " ORDER BY id ",
            $order,
            " LIMIT 64 * wanted) AS near WHERE tag = _tag[i] LIMIT wanted) AS page) AS counted WHERE total = wanted;
                is_burst := FOUND;
            END IF;
            IF NOT is_burst THEN
                IF is_sample_short THEN SELECT ",
            $last,
            " INTO last_period FROM (SELECT (id >> 28)::INT AS period FROM ",
            conversation!(),
            " AND id > _id[i] AND id < _before[i] ORDER BY period ",
            $order,
            " LIMIT wanted) AS periods; END IF;
                RETURN QUERY SELECT _request[i], NULL::BYTEA, id, value FROM (SELECT id, value, (id >> 28)::INT AS period FROM ",
            conversation!(),
            " AND id > _id[i] AND id < _before[i] AND (id >> 28)::INT ",
            $up_to,
            " last_period ORDER BY period) AS page ORDER BY id ",
            $order,
            " LIMIT wanted;
            END IF; END"
        )
    };
}

/// Four rows with the fields of [`muster_store::Size`].
macro_rules! size {
    ($order:literal) => {
        concat!(
            "NULL::BYTEA, unnest(ARRAY[count(*), sum(bytes), min(id), max(id)]), NULL::BYTEA
            FROM (SELECT id, length(value) AS bytes FROM ",
            page!($order),
            ") AS page"
        )
    };
}

/// The ordinary rows of a range of names, and the names in all digest rows of the map. The value of
/// the call is the prefix. No UTF-8 text contains the byte 255.
macro_rules! names {
    ($after:literal, $order:literal) => {
        concat!(
            "field, NULL::BIGINT, head FROM ((SELECT field, ''::BYTEA AS head FROM fields WHERE $key AND ",
            $after,
            " AND field >= _value[i] AND field < _value[i] || decode('ff', 'hex') AND field < ",
            prefix!(),
            " ORDER BY field ",
            $order,
            " LIMIT _limit[i]) UNION ALL SELECT field, substring(value FOR position(decode('ff', 'hex') IN value))
            FROM fields WHERE $key AND field >= ",
            prefix!(),
            ") AS listed"
        )
    };
}

/// One statement for `_limit[i]` calls with different keys. `OFFSET 0` keeps one lookup for each.
macro_rules! for_each_key {
    ($rows:literal) => {
        concat!(
            "DECLARE last_call INT := i + _limit[i] - 1; BEGIN
            RETURN QUERY SELECT _request[k], of_key.* FROM generate_series(i, last_call) AS k, LATERAL (SELECT ",
            $rows,
            " slot = _slot[k] AND owner = _owner[k] AND collection = _collection[k] OFFSET 0) AS of_key;
            i := last_call; END"
        )
    };
}

statements! {
    Documents = for_each_key!("NULL::BYTEA AS field, NULL::BIGINT, value FROM documents WHERE");
    Fields = for_each_key!("field, NULL::BIGINT, value FROM fields WHERE field = _field[k] AND");
    Maps = for_each_key!("field, NULL::BIGINT, value FROM fields WHERE");
    Document = "NULL::BYTEA, NULL::BIGINT, value FROM documents WHERE $key";
    Field = "field, NULL::BIGINT, value FROM fields WHERE $key AND field = _field[i]";
    LongField = concat!("field, NULL::BIGINT, value FROM fields WHERE $key AND field IN (_field[i], ", digest!(), ")");
    Map = "field, NULL::BIGINT, value FROM fields WHERE $key ORDER BY field";
    Newest = concat!("NULL::BYTEA, id, value FROM ", page!("DESC"));
    Oldest = concat!("NULL::BYTEA, id, value FROM ", page!("ASC"));
    Count = "NULL::BYTEA, (SELECT count(*) FROM fields WHERE $key) + (SELECT count(*) FROM $log), NULL::BYTEA";
    Names = names!("field > _field[i]", "ASC");
    NamesBackwards = names!("field < coalesce(nullif(_field[i], ''::BYTEA), decode('ff', 'hex'))", "DESC");
    NewestTagged = tagged!("DESC", "min(period)", ">=", "id < (last_period + 1) << 28");
    OldestTagged = tagged!("ASC", "max(period)", "<=", "id >= last_period << 28");
    SizeOfNewest = size!("DESC");
    SizeOfOldest = size!("ASC");
    Mark = "NULL::BYTEA, number, NULL::BYTEA FROM marks WHERE slot = _slot[i] AND writer = _id[i]";
}
