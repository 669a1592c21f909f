//! The SQL of each write. One statement checks the fencing tokens and the ids of many batches, and
//! writes those that pass.
//!
//! A repeated batch always locks a row, even if it changes nothing. The lock is logged, so its
//! commit waits until the synchronous standby also has the first attempt.

use super::function::{Source, statements};
use super::long_fields::digest;

/// The function for writes. The first slot of a batch identifies it. `skipped` has the batches that
/// are stale or were written before. The result has the stale ones without a number, and the
/// numbers of the changes of access.
pub(super) const SOURCE: Source = Source {
    name: "muster_write",
    returns: "TABLE (row_slot INT, row_number BIGINT)",
    body: "DECLARE i INT := 1; skipped INT[] := ARRAY[]::INT[]; marked INT[];
        BEGIN PERFORM $durable; WHILE i <= cardinality(_statement) LOOP
            IF _joined[i] > 0 OR _request[i] <> ALL (skipped) THEN $statement; END IF;
            i := i + _joined[i] + 1;
        END LOOP; END",
    prefix: "",
    statements: STATEMENTS,
};

statements! {
    // An equal epoch only locks the row, which keeps a newer owner out until the commit.
    // A batch that was written before the change of the owner is not stale.
    Fence = "INSERT INTO slots AS stored (slot, epoch) SELECT _slot[k], _epoch[k] FROM $run
        ON CONFLICT (slot) DO UPDATE SET epoch = greatest(stored.epoch, excluded.epoch) WHERE stored.epoch <> excluded.epoch;
        IF FOUND THEN FOR n IN i .. i + _joined[i] LOOP
            CONTINUE WHEN _epoch[n] = (SELECT epoch FROM slots WHERE slot = _slot[n]);
            skipped := skipped || _slot[n];
            PERFORM FROM marks WHERE slot = _slot[n] AND writer = _writer[n] AND number >= _id[n];
            IF NOT FOUND THEN RETURN QUERY SELECT _slot[n], NULL::BIGINT; END IF;
        END LOOP; END IF";
    // The same for a further part of a batch, whose source is in `_tag`. The epoch is a mark of
    // writer 2^62 + source, and never expires.
    PartFence = "DECLARE source BIGINT := (1::BIGINT << 62) + _tag[i]; BEGIN
        INSERT INTO marks AS stored (slot, writer, number, at) VALUES (_slot[i], source, _epoch[i], 'infinity')
        ON CONFLICT (slot, writer) DO UPDATE SET number = excluded.number WHERE stored.number < excluded.number;
        PERFORM FROM marks WHERE slot = _slot[i] AND writer = source AND number > _epoch[i];
        IF FOUND THEN
            skipped := skipped || _slot[i];
            PERFORM FROM marks WHERE slot = _slot[i] AND writer = _writer[i] AND number >= _id[i];
            IF NOT FOUND THEN RETURN QUERY SELECT _slot[i], NULL::BIGINT; END IF;
        END IF; END";
    // The row lock keeps the document unchanged until the commit. A repeated batch can have
    // changed the document itself, and then locks its mark instead.
    Require = "PERFORM FROM documents WHERE $key AND value = _value[i] FOR UPDATE;
        IF NOT FOUND THEN
            skipped := skipped || _request[i];
            PERFORM FROM marks WHERE slot = _request[i] AND writer = _writer[i] AND number >= _id[i] FOR UPDATE;
            IF NOT FOUND THEN RETURN QUERY SELECT _request[i], NULL::BIGINT; END IF;
        END IF";
    // The row lock blocks a retry until the first attempt has ended. The first slot of a batch
    // decides whether it is new.
    Mark = "WITH changed AS (INSERT INTO marks AS stored (slot, writer, number, at)
            SELECT _slot[k], _writer[k], _id[k], now() FROM $run
            ON CONFLICT (slot, writer) DO UPDATE SET number = excluded.number, at = excluded.at
            WHERE stored.number < excluded.number RETURNING slot)
        SELECT ARRAY(SELECT slot FROM changed) INTO marked;
        IF cardinality(marked) <= _joined[i] THEN
            skipped := skipped || ARRAY(SELECT _request[k] FROM $run AND _request[k] = _slot[k] AND _slot[k] <> ALL (marked));
        END IF";
    // The row lock lasts until the commit, so the numbers have the order of the changes. Writer 0
    // is `ACCESS_WRITER`. The second row keeps the number for a retry.
    Number = "RETURN QUERY INSERT INTO marks AS stored (slot, writer, number, at) SELECT _slot[k], 0, 1, now() FROM $run
        ON CONFLICT (slot, writer) DO UPDATE SET number = stored.number + 1, at = excluded.at RETURNING slot, number;
        INSERT INTO marks (slot, writer, number, at)
        SELECT _slot[k], _writer[k], (SELECT number FROM marks WHERE slot = _slot[k] AND writer = 0), now() FROM $run
        ON CONFLICT DO NOTHING";
    Append = "INSERT INTO entries (slot, owner, collection, id, value, tag)
        SELECT _slot[k], _owner[k], _collection[k], _id[k], _value[k], _tag[k] FROM $run
        ON CONFLICT (slot, owner, collection, id) DO UPDATE SET value = excluded.value, tag = excluded.tag";
    // The lock keeps a removal from deleting the key before the commit. New numbers are random, so
    // writers do not wait for each other.
    Archive = "DECLARE numbers INT[]; known INT; BEGIN
        FOR n IN i .. i + _joined[i] LOOP
            numbers[n] := CASE WHEN _owner[n] = _owner[n - 1] AND _collection[n] = _collection[n - 1] THEN numbers[n - 1] END;
            CONTINUE WHEN numbers[n] IS NOT NULL OR _request[n] = ANY (skipped);
            LOOP
                SELECT number INTO known FROM archive_keys
                WHERE slot = _slot[n] AND owner = _owner[n] AND collection = _collection[n] FOR KEY SHARE;
                EXIT WHEN FOUND;
                known := floor(random() * 2147483647);
                INSERT INTO archive_keys (slot, number, owner, collection)
                VALUES (_slot[n], known, _owner[n], _collection[n]) ON CONFLICT DO NOTHING;
            END LOOP;
            numbers[n] := known;
        END LOOP;
        INSERT INTO archives (slot, archive, id, value, tag) SELECT _slot[k], numbers[k], _id[k], _value[k], _tag[k] FROM $run
        ON CONFLICT (slot, archive, id) DO UPDATE SET value = excluded.value, tag = excluded.tag; END";
    SetField = "INSERT INTO fields (slot, owner, collection, field, value)
        SELECT _slot[k], _owner[k], _collection[k], _field[k], _value[k] FROM $run
        ON CONFLICT (slot, owner, collection, field) DO UPDATE SET value = excluded.value";
    // A field has an ordinary row or a digest row, but never both: see `long_fields`.
    SetLongField = concat!("BEGIN
            INSERT INTO fields (slot, owner, collection, field, value)
            VALUES (_slot[i], _owner[i], _collection[i], _field[i], _value[i])
            ON CONFLICT (slot, owner, collection, field) DO UPDATE SET value = excluded.value;
            DELETE FROM fields WHERE $key AND field = ", digest!(), ";
        EXCEPTION WHEN program_limit_exceeded THEN
            DELETE FROM fields WHERE $key AND field = _field[i];
            INSERT INTO fields (slot, owner, collection, field, value)
            VALUES (_slot[i], _owner[i], _collection[i], ", digest!(), ", _field[i] || decode('ff', 'hex') || _value[i])
            ON CONFLICT (slot, owner, collection, field) DO UPDATE SET value = excluded.value;
        END");
    Put = "INSERT INTO documents (slot, owner, collection, value)
        SELECT _slot[k], _owner[k], _collection[k], _value[k] FROM $run
        ON CONFLICT (slot, owner, collection) DO UPDATE SET value = excluded.value";
    PutIfAbsent = "INSERT INTO documents (slot, owner, collection, value)
        VALUES (_slot[i], _owner[i], _collection[i], _value[i]) ON CONFLICT (slot, owner, collection) DO NOTHING";
    PutIfEqual = "UPDATE documents SET value = _value[i] WHERE $key AND value = _expected[i]";
    RemoveField = "DELETE FROM fields WHERE $key AND field = _field[i]";
    RemoveLongField = concat!("DELETE FROM fields WHERE $key AND field = _field[i];
        DELETE FROM fields WHERE $key AND field = ", digest!());
    RemoveEntry = "DELETE FROM $log AND id = _id[i]";
    Trim = "DELETE FROM $log AND id <= _id[i]";
    Remove = "DELETE FROM documents WHERE $key; DELETE FROM fields WHERE $key; DELETE FROM entries WHERE $key;
        PERFORM FROM archive_keys WHERE $key FOR UPDATE;
        IF FOUND THEN DELETE FROM $archive; DELETE FROM archive_keys WHERE $key; END IF";
}
