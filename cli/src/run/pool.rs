//! `leasehold run --one-of`: the list of members.

use leasehold::{Name, Pool};

use crate::output::warning;

/// The value of `--one-of`, with its ranges expanded.
#[derive(Clone, Debug)]
pub(crate) struct Members {
    list: Vec<String>,
    /// Set if the whole value is one number that the user may have meant as the pool's size, which `names` warns about.
    count: Option<usize>,
}

impl Members {
    /// Parses a list such as `a,b` or `0-3`. A range is expanded only to just beyond the limit on members, which is enough for
    /// [`Pool::names`] to refuse the list.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut members = Vec::new();
        for item in text.trim().split([',', '\n']).map(str::trim).filter(|_| !text.trim().is_empty()) {
            if item.contains(char::is_whitespace) {
                return Err("a member has no spaces; separate members with commas, as in 0,1,2".into());
            }
            let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            let bounds = item.split_once("..").or_else(|| item.split_once('-'));
            let Some((first, last)) = bounds.filter(|(first, last)| is_number(first) && is_number(last))
            else {
                members.push(item.to_owned());
                continue;
            };
            let range = match (first.parse::<u32>(), last.parse::<u32>()) {
                (Ok(from), Ok(to)) if from <= to && first.len() <= 10 => from..=to,
                _ => {
                    return Err(format!(
                        "`{item}` is no range; write the lower number first, as in 0-3, and stay below 2^32"
                    ));
                }
            };
            let (width, room) = (first.len(), (Pool::MEMBERS_MAX + 1).saturating_sub(members.len()));
            members.extend(range.take(room).map(|number| format!("{number:0width$}")));
        }
        let count = text.parse().ok().filter(|count| (2..=Pool::MEMBERS_MAX).contains(count));
        Ok(Self { list: members, count: count.filter(|_| !text.starts_with('0')) })
    }

    /// The members' locks.
    pub(super) fn names(self, pool: &str) -> leasehold::Result<Vec<Name>> {
        if let Some(count) = self.count {
            warning(format_args!(
                "`{count}` is one member of the pool `{pool}`; write `--one-of 0-{}` for {count} members, or `{count}-{count}` for this one",
                count - 1
            ));
        }
        Pool::names(pool, self.list)
    }
}

/// The member whose mutex is `lock`.
pub(super) fn member<'a>(pool: &Name, lock: &'a Name) -> Option<&'a str> {
    lock.as_str().strip_prefix(pool.as_str())?.strip_prefix('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_have_names_and_inclusive_ranges() {
        for (text, members) in [
            ("0,1, 2", "0 1 2"),
            ("0-2,7", "0 1 2 7"),
            ("9..11", "9 10 11"),
            ("08-10", "08 09 10"),
            ("eu-1\nus-1\n", "eu-1 us-1"),
            ("10.0.0.1,2026-01-02", "10.0.0.1 2026-01-02"),
        ] {
            assert_eq!(Members::parse(text).unwrap().list.join(" "), members);
        }
    }
}
