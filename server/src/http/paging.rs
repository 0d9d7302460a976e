//! Pages of a listing, within the prefixes that the caller may read.

use crate::service::listing::Items;
use leasehold::remote::wire::{PAGE_MAX, Problem};
use leasehold::{Name, Query, Result};

use crate::access::Principal;
use crate::queue::terms::invalid;
use crate::tokens::right::Right;

const PAGE_DEFAULT: usize = 100;
/// Once a page has this many bytes, it ends instead of continuing with the next prefix.
const PAGE_BYTES: usize = 1 << 20;

/// An item of a listing.
pub(crate) trait Listed: Sized {
    fn name(&self) -> &Name;

    /// About how many bytes these items take.
    fn size(items: &[Self]) -> usize;
}

/// A validated request for a page.
pub(crate) struct Paging {
    pub(crate) query: Query,
    /// The id of the listing that this page continues.
    pub(crate) listing: Option<u128>,
    ranges: Vec<String>,
}

impl Paging {
    pub(crate) fn new(
        principal: &Principal,
        prefix: Option<String>,
        after: Option<String>,
        listing: Option<String>,
        limit: Option<usize>,
    ) -> Result<Self, Problem> {
        let limit = limit.unwrap_or(PAGE_DEFAULT);
        if !(1..=PAGE_MAX).contains(&limit) {
            return Err(invalid(format!(
                "`limit` is {limit}; use 1 to {PAGE_MAX}, and follow `next` for more"
            )));
        }
        let (prefix, after) = (optional_name("prefix", prefix)?, optional_name("after", after)?);
        let prefix = prefix.as_ref().map_or("", Name::as_str);
        let ranges: Vec<String> = ranges(&principal.prefixes, prefix).into_iter().map(Into::into).collect();
        if ranges.is_empty() {
            // Responds with 403, because an empty page would wrongly say that nothing exists under this prefix.
            principal.authorize(Right::Read, prefix)?;
        }
        // A first page starts a new listing, so that it never shows the result of an earlier scan. An invalid id counts as none,
        // because a page is correct without one.
        let listing = listing
            .filter(|id| after.is_some() && id.len() == 32)
            .and_then(|id| u128::from_str_radix(&id, 16).ok());
        Ok(Self { query: Query { prefix: prefix.into(), after, limit }, listing, ranges })
    }

    /// Returns the page. It calls `read` separately for each allowed prefix, so that
    /// neither the amount of work nor the cursor depends on names that the caller may not read.
    pub(crate) async fn read<T: Listed, F>(self, read: impl Fn(Query) -> F) -> Result<Items<T>>
    where
        F: Future<Output = Result<Items<T>>>,
    {
        let (mut page, limit) =
            (Items::<T> { items: Vec::new(), next: None, incomplete: false }, self.query.limit);
        for prefix in self.ranges {
            let after = self.query.after.clone().filter(|after| after.as_str() >= prefix.as_str());
            if after.as_ref().is_some_and(|after| !after.as_str().starts_with(&prefix)) {
                continue;
            }
            if page.items.len() >= limit || T::size(&page.items) >= PAGE_BYTES {
                page.next = page.items.last().map(|item| item.name().clone());
                break;
            }
            let more = read(Query { prefix, after, limit: limit - page.items.len() }).await?;
            page.items.extend(more.items);
            page.incomplete |= more.incomplete;
            page.next = more.next;
            if page.next.is_some() {
                break;
            }
        }
        Ok(page)
    }
}

/// Parses an optional query parameter as a lock name. An empty parameter counts as absent.
fn optional_name(parameter: &str, text: Option<String>) -> Result<Option<Name>, Problem> {
    let name = text.filter(|text| !text.is_empty()).map(|text| Name::new(&text)).transpose();
    name.map_err(|error| invalid(format!("`{parameter}` is invalid: {error}")))
}

/// Returns prefixes that cover exactly the names that start both with `wanted` and with one of `allowed`. They are sorted, and
/// none starts with another.
fn ranges<'a>(allowed: &'a [String], wanted: &'a str) -> Vec<&'a str> {
    if allowed.iter().any(|allowed| wanted.starts_with(allowed)) {
        return vec![wanted];
    }
    let mut ranges: Vec<&str> =
        allowed.iter().map(String::as_str).filter(|allowed| allowed.starts_with(wanted)).collect();
    ranges.sort_unstable();
    ranges.dedup_by(|later, earlier| later.starts_with(*earlier));
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_intersect_the_allowed_and_wanted_prefixes() {
        let allowed = ["shop/eu/", "jobs/", "shop/", "jobs/", "ship"].map(String::from);
        assert_eq!(ranges(&allowed, ""), ["jobs/", "ship", "shop/"]);
        assert_eq!(ranges(&allowed, "sh"), ["ship", "shop/"]);
        assert_eq!(ranges(&allowed, "shop/e"), ["shop/e"]);
        assert!(ranges(&allowed, "shoe").is_empty());
    }
}
