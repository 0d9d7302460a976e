//! Warns about valid patterns that seem to be written in another syntax, and so do not match the names that their author meant.

use leasehold_core::Pattern;
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;

/// If a pattern ends with one of these segments, its author probably meant "everything below", as in a plain prefix, a regular
/// expression, SQL or a message broker.
const REST: [&str; 8] = ["", ".*", ".+", "(.+)", "%", "#", ">", "..."];

/// If the pattern seems to be written in another syntax, returns a warning that suggests the intended pattern.
pub(crate) fn warning(pattern: &Pattern) -> Option<Finding> {
    let text = pattern.as_str();
    let bare = text.strip_prefix('^').unwrap_or(text);
    let bare = bare.strip_suffix('$').unwrap_or(bare).replace("\\/", "/").replace('\\', "/");
    let segments: Vec<_> = if text.contains("\\d") || text.contains("\\w") || text.contains("\\.") {
        text.trim_start_matches('^').trim_end_matches('$').split('/').collect()
    } else {
        bare.split('/').collect()
    };
    let likely = segments.iter().enumerate().filter_map(|(at, segment)| match segment.trim() {
        rest if at + 1 == segments.len() && REST.contains(&rest) => Some("**".to_owned()),
        // A URL has an empty segment after its scheme, and an absolute path starts with one.
        "" if at > 0 && !segments[at - 1].ends_with(':') => None,
        segment => Some(likely_segment(segment)),
    });
    let likely = likely.collect::<Vec<_>>().join("/");
    let choice = if text.contains('|') { ", or one route for each alternative" } else { "" };
    (likely != text).then(|| {
        let problem = format!("the pattern `{text}` is not a prefix or a regular expression: all but `*`, `**` and `{{region}}` is matched literally");
Finding::new("route", Severity::Warning, problem, format!("did you mean `{likely}`{choice}?"))
    })
}

/// Guesses the intended segment: replaces everything from its first wildcard of another syntax onwards with `*`.
fn likely_segment(segment: &str) -> String {
    let is_placeholder = segment.len() > 1 && segment.starts_with([':', '<', '$']);
    if is_placeholder || segment.contains('|') || [".*", "+"].contains(&segment) {
        return "*".to_owned();
    }
    let wildcard = segment.find(['[', '?', '\\']).or_else(|| segment.find(".+"));
    let wildcard = wildcard.or_else(|| segment.strip_suffix('%').map(str::len));
    // `jobs.*` is a sensible pattern for dotted names, so it stays. `jobs-.*` is probably a regular expression.
    let wildcard = wildcard
        .or_else(|| segment.strip_suffix(".*").filter(|text| text.ends_with(['-', '_', ':'])).map(str::len));
    wildcard.map_or_else(|| segment.to_owned(), |at| format!("{}*", segment[..at].trim_end_matches('(')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_syntaxes_get_the_likely_spelling() {
        let warning = |text| warning(&Pattern::new(text).unwrap()).map(|finding| finding.to_string());
        for text in
            ["pay/", "pay/.*", "^pay/.+$", "pay/%", "pay/#", "pay/...", "pay//**", "pay\\/.*", "pay /**"]
        {
            assert!(warning(text).unwrap().ends_with("did you mean `pay/**`?"), "{text}");
        }
        for text in ["pay/[0-9]+", "pay/\\d+", "pay/:id", "pay/<id>", "pay/?", "pay/+"] {
            assert!(warning(text).unwrap().ends_with("did you mean `pay/*`?"), "{text}");
        }
        assert!(warning("job-.*").unwrap().contains("`job-*`"));
        assert!(warning("(a|b)/**").unwrap().contains("one route for each"));
        for text in
            ["**", "a", "a/*", "a*/**", "a.*", "a:*", "/a/**", "a b/{region}/c", "s3://a/**", "a/.git"]
        {
            assert_eq!(warning(text), None, "{text}");
        }
    }
}
