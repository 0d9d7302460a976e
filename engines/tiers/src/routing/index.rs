//! Finds the first route that matches a name without trying every pattern.

use std::collections::HashMap;

use leasehold_core::Pattern;

/// The routes' patterns, indexed by their segments before the first wildcard.
pub(crate) struct Index {
    /// For each sequence of leading segments without a wildcard, the patterns that start with it, each with the index of its
    /// route. Each list is in the order of the routes.
    by_literals: HashMap<String, Vec<(usize, Pattern)>>,
    /// The distinct lengths of the keys of `by_literals`, counted in segments, in ascending order.
    depths: Vec<usize>,
}

impl Index {
    pub(crate) fn new<'a>(patterns: impl IntoIterator<Item = &'a Pattern>) -> Self {
        let (mut by_literals, mut depths) = (HashMap::<_, Vec<_>>::new(), Vec::new());
        for (route, pattern) in patterns.into_iter().enumerate() {
            let depth =
                pattern.as_str().split('/').take_while(|segment| !segment.contains(['*', '{'])).count();
            by_literals
                .entry(leading(pattern.as_str(), depth).to_owned())
                .or_default()
                .push((route, pattern.clone()));
            depths.push(depth);
        }
        depths.sort_unstable();
        depths.dedup();
        Self { by_literals, depths }
    }

    pub(crate) fn first_match(&self, name: &str) -> Option<usize> {
        let lists = self.depths.iter().filter_map(|&depth| self.by_literals.get(leading(name, depth)));
        lists
            .filter_map(|list| list.iter().find(|(_, pattern)| pattern.matches(name)))
            .map(|(route, _)| *route)
            .min()
    }
}

/// The first `depth` segments, or all if there are fewer.
fn leading(text: &str, depth: usize) -> &str {
    let Some(last) = depth.checked_sub(1) else { return "" };
    text.match_indices('/').nth(last).map_or(text, |(end, _)| &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_agrees_with_a_linear_search() {
        let texts = ["a/b/c", "a/b/**", "a/{region}/c", "*/b", "/a", "a*", "a", "b/", "a/**", "**"];
        let mut patterns = texts.map(|text| Pattern::new(text).unwrap());
        for _ in texts {
            let index = Index::new(&patterns[1..]);
            for name in ["a", "ab", "a/b", "a/b/c", "a/x/c", "a/b/c/d", "x/b", "/a", "/", "b/", "b", "x/y/z"]
            {
                assert_eq!(
                    index.first_match(name),
                    patterns[1..].iter().position(|p| p.matches(name)),
                    "{name}"
                );
            }
            patterns.rotate_left(1);
        }
    }
}
