//! The scripts that Redis executes atomically.
//!
//! One script writes a fenced batch. Others load the register, replace it by compare-and-set, and
//! handle its lease key. The rest read the size of a part of a log, or a page of a map's names.

use std::sync::LazyLock;

use redis::{Cmd, Script, cmd};

/// Writes a batch.
///
/// The first arguments describe the batch:
/// - `ARGV[1]` is the epoch, or empty. With an epoch, `KEYS[1]` holds the highest epoch seen.
/// - `ARGV[2]` is the batch number, or empty.
/// - `ARGV[3]` counts the keys that record this number. These keys come next.
///
/// Each further key belongs to one command. `ARGV` has the command's name, the number of its
/// arguments, and those arguments. The script itself implements five commands:
/// - `FENCE source epoch` refuses the batch if its hash has a higher epoch for that source.
///   Otherwise it stores the epoch.
/// - `REQUIRE value` refuses the batch unless its key has the value. `FENCE` and `REQUIRE` precede
///   all other commands.
/// - `RAISE number` ends the batch unless it raises the number in its key.
/// - `SWAP expected value` is a compare-and-set.
/// - `NOTE` stores the result of the preceding command for an hour.
///
/// The script returns 0 if the epoch is stale or the batch is refused. Otherwise it returns the
/// noted results, also for a repeated batch, or 1 if there are none.
///
/// The batch number is recorded last. A failing command ends the script, so the batch does not
/// count as written. A repeated batch also writes, because `WAIT` covers only the writes of
/// its own connection.
const BATCH: &str = "
local epoch, number, marks = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local first = epoch and 2 or 1
local repeated = number and tonumber(redis.call('GET', KEYS[first]) or '0') >= number
if repeated then
  redis.call('EXPIRE', KEYS[first], 3600)
elseif epoch then
  local seen = tonumber(redis.call('GET', KEYS[1]) or '0')
  if seen > epoch then return 0 end
  if seen < epoch then redis.call('SET', KEYS[1], ARGV[1]) end
end
local at, numbers, result = 4, {}, 0
for k = first + marks, #KEYS do
  local count = tonumber(ARGV[at + 1])
  if ARGV[at] == 'NOTE' then
    if not repeated then redis.call('SET', KEYS[k], result, 'EX', 3600) end
    numbers[#numbers + 1] = tonumber(redis.call('GET', KEYS[k]) or '0')
  elseif repeated then
  elseif ARGV[at] == 'FENCE' then
    local seen = tonumber(redis.call('HGET', KEYS[k], ARGV[at + 2]) or '0')
    if seen > tonumber(ARGV[at + 3]) then return 0 end
    if seen < tonumber(ARGV[at + 3]) then redis.call('HSET', KEYS[k], ARGV[at + 2], ARGV[at + 3]) end
  elseif ARGV[at] == 'REQUIRE' then
    if redis.call('GET', KEYS[k]) ~= ARGV[at + 2] then return 0 end
  elseif ARGV[at] == 'RAISE' then
    if tonumber(redis.call('GET', KEYS[k]) or '0') >= tonumber(ARGV[at + 2]) then return 1 end
    redis.call('SET', KEYS[k], ARGV[at + 2])
  elseif ARGV[at] ~= 'SWAP' then
    result = redis.call(ARGV[at], KEYS[k], unpack(ARGV, at + 2, at + 1 + count))
  elseif redis.call('GET', KEYS[k]) == ARGV[at + 2] then
    redis.call('SET', KEYS[k], ARGV[at + 3])
  end
  at = at + 2 + count
end
if not repeated then
  for k = first, first + marks - 1 do redis.call('SET', KEYS[k], ARGV[2], 'EX', 3600) end
end
return #numbers > 0 and numbers or 1";

/// Sets the register `KEYS[1]` to epoch `ARGV[2]` and view `ARGV[3]` if its epoch is
/// `ARGV[1]`. Also succeeds if the register has these values already, because a request is
/// retried after a lost reply.
///
/// This script and the next begin their writes with a removal that has no effect. Redis then
/// ignores `maxmemory`, so a node can take over while the server is full.
const SWAP: &str = "
local found = redis.call('HGET', KEYS[1], 'epoch') or '0'
if found ~= ARGV[1] and (found ~= ARGV[2] or redis.call('HGET', KEYS[1], 'view') ~= ARGV[3]) then return 0 end
redis.call('HDEL', KEYS[1], '')
redis.call('HSET', KEYS[1], 'epoch', ARGV[2], 'view', ARGV[3])
return 1";

/// The lease key. `KEYS[2]` belongs to the holder `ARGV[2]` for `ARGV[3]` milliseconds, if no other
/// node holds it and the register `KEYS[1]` is at epoch `ARGV[1]`.
const CLAIM: &str = "
if (redis.call('HGET', KEYS[1], 'epoch') or '0') ~= ARGV[1] then return 0 end
local holder = redis.call('GET', KEYS[2])
if holder and holder ~= ARGV[2] then return 0 end
redis.call('HDEL', KEYS[1], '')
redis.call('SET', KEYS[2], ARGV[2], 'PX', ARGV[3])
return 1";

/// The size of a page of the log `KEYS[1]`: the number of entries, the bytes of their values, the
/// lowest and the highest id. `ARGV` has the command that reads the page and its arguments. The
/// first eight bytes of a member are its id. Ids are returned as text, because they have more
/// digits than Lua's numbers show.
const SIZE: &str = "
local found = redis.call(ARGV[1], KEYS[1], ARGV[2], ARGV[3], 'LIMIT', 0, ARGV[4])
if #found == 0 then return {0, 0, '0', '0'} end
local bytes = 0
for at = 1, #found do bytes = bytes + #found[at] - 8 end
local first, last = redis.call('ZSCORE', KEYS[1], found[1]), redis.call('ZSCORE', KEYS[1], found[#found])
if tonumber(first) > tonumber(last) then first, last = last, first end
return {#found, bytes, string.format('%.0f', first), string.format('%.0f', last)}";

/// A page of the names of the hash `KEYS[1]`, from the sorted set `KEYS[2]`. `ARGV` has the command
/// that reads the page and its arguments. Returns all names if the sizes differ, which a batch that
/// fails between two commands can cause.
const NAMES: &str = "
if redis.call('ZCARD', KEYS[2]) ~= redis.call('HLEN', KEYS[1]) then return redis.call('HKEYS', KEYS[1]) end
return redis.call(ARGV[1], KEYS[2], ARGV[2], ARGV[3], 'LIMIT', 0, ARGV[4])";

/// The view in `KEYS[1]`, or the number 1 if its SHA-1 is `ARGV[1]`.
const LOAD: &str = "
local view = redis.call('HGET', KEYS[1], 'view')
if view and redis.sha1hex(view) == ARGV[1] then return 1 end
return view";

/// How a script is referenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScriptReference {
    /// By its hash. The server must have seen the script.
    Hash,
    /// By its text. The server remembers it.
    Text,
}

/// One of the scripts.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScriptKind {
    /// A fenced batch.
    Batch,
    /// The view, unless the caller has it.
    Load,
    /// The register's compare-and-set.
    Swap,
    /// The lease key.
    Claim,
    /// The size of a page.
    Size,
    /// A page of names.
    Names,
}

/// A call of a script, without its keys and arguments.
pub(super) fn call(which: ScriptKind, by: ScriptReference) -> Cmd {
    static BATCH_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(BATCH));
    static LOAD_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(LOAD));
    static SWAP_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(SWAP));
    static CLAIM_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(CLAIM));
    static SIZE_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(SIZE));
    static NAMES_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(NAMES));

    let (script, text) = match which {
        ScriptKind::Batch => (&BATCH_SCRIPT, BATCH),
        ScriptKind::Load => (&LOAD_SCRIPT, LOAD),
        ScriptKind::Swap => (&SWAP_SCRIPT, SWAP),
        ScriptKind::Claim => (&CLAIM_SCRIPT, CLAIM),
        ScriptKind::Size => (&SIZE_SCRIPT, SIZE),
        ScriptKind::Names => (&NAMES_SCRIPT, NAMES),
    };

    let mut call = cmd(if by == ScriptReference::Hash {
        "EVALSHA"
    } else {
        "EVAL"
    });
    call.arg(if by == ScriptReference::Hash {
        script.get_hash()
    } else {
        text
    });
    call
}
