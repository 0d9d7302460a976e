//! Lock names that a storage layout could mishandle.

/// Sorted names that resemble paths, patterns, escapes, the engines' own keys or a server's error messages.
pub fn unusual() -> Vec<String> {
    #[rustfmt::skip]
    let short = [
        "a", "A", "aa", "b", "a-b", "a.b", "a b", " ", ":", "-", "a?b", "a#b", "a+b", "a&b=c",
        "a/", "a/b", "a//b", "/", "//", ".", "..", "../a", "a/..", "a/./b",
        "%", "%s", "a%2Fb", "a%252Fb", "'", "\"", "\\", "\"'\\", "'; DROP TABLE distributed_locks; --",
        "*", "?", "[", "]", "^", "[a-z]", "[^a]", "a*", "\\*",
        "{", "}", "{}", "{}a", "a{b", "a}b{c", "{a}", "{a}b", "{a}c", "x{{y}}z",
        "name", "Name", "name ", "nàme", "name\u{a0}", "日本", "😀", "🔒", "ü/😀",
        ".lock", "a/.lock", ".leasehold", "a/.leasehold/b", "%session", "leasehold:{000}:lock:a",
        "ACL", "invalid session", "lock delay", "Permission denied",
    ];
    let longest = ["x".repeat(255), "/".repeat(255), "é".repeat(127)];
    let mut names: Vec<String> = short.into_iter().map(str::to_owned).chain(longest).collect();
    names.sort_unstable();
    names
}
