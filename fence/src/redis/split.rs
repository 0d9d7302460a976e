//! Splits a command that has more arguments than Lua can pass to one call.

use crate::error::invalid;

/// The most arguments in one batch; an even number. A C function in Lua has 8,000 stack slots, and Redis 6.2 crashes if the
/// arguments leave none for the reply.
const BATCH_MAX: usize = 7_950;

/// Returns a command in the form that `command.lua` reads.
///
/// # Errors
/// If the command has too many arguments and cannot be split.
pub fn command_arguments(command: &str, arguments: Vec<Vec<u8>>) -> leasehold_core::Result<Vec<Vec<u8>>> {
    if arguments.len() <= BATCH_MAX {
        let head = [command.into(), b"first".into(), arguments.len().to_string().into()];
        return Ok(head.into_iter().chain(arguments).collect());
    }
    let name = command.to_ascii_uppercase();
    let (width, merge) = match name.as_str() {
        "SADD" | "SREM" | "HDEL" | "ZREM" => (1, "sum"),
        "HSET" | "ZADD" => (2, "sum"),
        "HMSET" => (2, "first"),
        "LPUSH" | "RPUSH" | "LPUSHX" | "RPUSHX" | "PFADD" => (1, "max"),
        "HMGET" | "SMISMEMBER" | "ZMSCORE" => (1, "append"),
        _ => {
            let why = format!(
                "{name} has {} arguments, and can have at most {BATCH_MAX} inside a script; send several shorter commands",
                arguments.len()
            );
            return Err(invalid("fence", why));
        }
    };
    let is_zadd = name == "ZADD";
    let options =
        arguments.iter().take(ZADD_OPTIONS.len()).take_while(|word| is_zadd && is_zadd_option(word));
    let (options, items) = arguments.split_at(options.count());
    // The next two checks find invalid arguments up front, because Redis would reject them only after it has applied the earlier
    // batches.
    if !items.len().is_multiple_of(width) {
        return Err(invalid("fence", format!("{name} takes its arguments in pairs, and one is left over")));
    }
    if is_zadd && let Some(score) = items.iter().step_by(2).find(|score| !is_score(score)) {
        return Err(invalid(
            "fence",
            format!("the score `{}` of ZADD is not a number", score.escape_ascii()),
        ));
    }
    let mut words = vec![command.into(), merge.into()];
    for batch in items.chunks(BATCH_MAX) {
        words.push((options.len() + batch.len()).to_string().into());
        words.extend(options.iter().chain(batch).cloned());
    }
    Ok(words)
}

const ZADD_OPTIONS: [&str; 6] = ["NX", "XX", "GT", "LT", "CH", "INCR"];

fn is_zadd_option(word: &[u8]) -> bool {
    ZADD_OPTIONS.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
}

fn is_score(word: &[u8]) -> bool {
    str::from_utf8(word).is_ok_and(|text| text.parse::<f64>().is_ok_and(|score| !score.is_nan()))
}
