//! Warns about a pool member whose name looks like a range or a list, such as `gpu0-gpu3`.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::Pool;
use crate::name::Name;
use crate::sync::Unpoisoned;
use crate::warnings;

/// The members that have already caused a warning. They are remembered because a program may create a new pool handle for
/// each call.
static REPORTED: Mutex<BTreeSet<Name>> = Mutex::new(BTreeSet::new());
const REPORTED_MAX: usize = 100;

pub(super) fn warn(pool: &str, members: &[Name]) {
    for name in members {
        let member = &name.as_str()[pool.len() + 1..];
        let Some(list) = intended_list(member, members.len() == 1) else { continue };
        let mut reported = REPORTED.lock().unpoisoned();
        if reported.len() < REPORTED_MAX && reported.insert(name.clone()) {
            drop(reported);
            warnings::emit(&format!(
                "`{member}` is one member of the pool `{pool}`; for several, write `--one-of {list}`, or in a program pass each \
                 member separately"
            ));
        }
        return;
    }
}

/// The list of members that `member` seems to stand for. A form that is also an ordinary name, such as `rack1-2`, counts as
/// a range only if it is the pool's only member.
fn intended_list(member: &str, is_alone: bool) -> Option<String> {
    if is_alone && member.contains([',', ';', '|']) {
        return Some(member.replace([';', '|'], ",").replace([' ', '[', ']', '{', '}'], ""));
    }
    let is_digit = |c: char| c.is_ascii_digit();
    let dashes = ["-", ":", "..", "...", "..=", "–", "—", "−", "…"];
    dashes.iter().flat_map(|dash| member.match_indices(dash)).find_map(|(at, dash)| {
        let (left, right) = (&member[..at], &member[at + dash.len()..]);
        let (before, first) = left.split_at(left.trim_end_matches(is_digit).len());
        let repeated = right.strip_prefix(before).filter(|_| !before.is_empty());
        let right = repeated.unwrap_or(right);
        let (last, after) = right.split_at(right.len() - right.trim_start_matches(is_digit).len());
        let (from, to) = (first.parse::<usize>().ok()?, last.parse::<usize>().ok()?);
        let is_range = match dash {
            "-" => repeated.is_some() || is_alone && !before.contains(is_digit),
            ":" => is_alone && before.is_empty(),
            _ => true,
        };
        let (prefix, suffix) = match before.strip_suffix(['[', '{', '(']) {
            // The closing bracket may be missing, because the `leasehold` command splits `node[1-4,7]` at the comma.
            Some(prefix) if after.is_empty() => (prefix, after),
            Some(prefix) => (prefix, after.strip_prefix([']', '}', ')'])?),
            None if is_range && after.is_empty() => (before, after),
            None => return None,
        };
        let nth = |number: usize| format!("{prefix}{number:0width$}{suffix}", width = first.len());
        Some(match to.checked_sub(from).filter(|more| (1..Pool::MEMBERS_MAX).contains(more))? {
            _ if prefix.is_empty() && suffix.is_empty() => format!("{first}-{last}"),
            ..8 => (from..=to).map(nth).collect::<Vec<_>>().join(","),
            _ => format!("\"$(seq -f '{prefix}%0{}.0f{suffix}' {from} {to})\"", first.len()),
        })
    })
}
