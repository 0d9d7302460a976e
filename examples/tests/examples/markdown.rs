//! The guides of the manual, and the code blocks of a Markdown page. The build script uses this module too.

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag};

/// The README and each guide, with the languages of the blocks that tests run there. A `text` block is the output of the block
/// before it. A comment names the test of the page below it; those of the other pages are:
///
/// | Language | Test |
/// |---|---|
/// | `sh`, `toml`, `json` | cli/tests/cli/docs/guides.rs |
/// | `crontab`, `ini` | cli/tests/cli/docs/mod.rs; guides.rs there for the README |
/// | `rust`, `sql` | guides.rs and sql.rs in this directory |
/// | `python` | clients/python/tests/test_readme.py |
/// | `ts` | clients/typescript/test/readme.test.ts |
/// | `java` | `ManualTest` in clients/java/spring |
pub(crate) const GUIDES: &[(&str, &[&str])] = &[
    ("README.md", &["sh", "crontab", "python", "ts", "java", "rust"]),
    ("docs/choosing-an-engine.md", &["sh", "rust"]),
    ("docs/concepts.md", &["sh"]),
    ("docs/configuration.md", &["sh", "toml"]),
    ("docs/election.md", &["sh", "rust"]),
    ("docs/fencing.md", &["sh", "sql", "rust"]),
    ("docs/migrating.md", &["sh"]),
    ("docs/scheduled-jobs.md", &["sh", "crontab", "ini", "rust"]),
    ("docs/service-access.md", &["sh", "json"]),
    ("docs/troubleshooting.md", &["sh"]),
    ("docs/reference/locks.md", &["sh"]),
    // cli/tests/cli/docs/run.rs, for these five
    ("docs/command.md", &["sh", "ini"]),
    ("docs/reference/environment.md", &["sh"]),
    ("docs/reference/jobs.md", &["sh"]),
    ("docs/reference/json.md", &["sh"]),
    ("docs/reference/run.md", &["sh"]),
    // clients/python/tests/servers/test_lock_guides.py, for these three
    ("docs/lost-locks.md", &["python"]),
    ("docs/transactions.md", &["python"]),
    ("docs/semaphores.md", &["python", "sh"]),
    // clients/python/tests/servers/test_pipelines_guide.py
    ("docs/pipelines.md", &["python"]),
    // cli/tests/cli/config.rs
    ("docs/reference/configuration.md", &["toml"]),
    // clients/python/tests/servers/test_tutorial.py
    ("docs/tutorial.md", &["python"]),
    // cli/tests/cli/service/clients.rs
    ("docs/service.md", &["sh", "ini"]),
    // cli/tests/cli/kubernetes.rs, which has no container runtime and checks only the Dockerfile's image name
    ("docs/kubernetes.md", &["sh", "dockerfile"]),
    // .ci/release-check and .ci/install
    ("docs/installing.md", &["sh", "toml"]),
];

/// A code block.
pub(crate) struct Block {
    pub(crate) line: usize,
    /// Empty if the block names none.
    pub(crate) language: String,
    pub(crate) code: String,
}

pub(crate) fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut events = Parser::new(page).into_offset_iter();
    while let Some((event, range)) = events.next() {
        let Event::Start(Tag::CodeBlock(kind)) = event else { continue };
        let language = match kind {
            CodeBlockKind::Fenced(tag) => tag.split([',', ' ']).take(1).collect(),
            CodeBlockKind::Indented => String::new(),
        };
        let mut code = String::new();
        while let Some((Event::Text(text), _)) = events.next() {
            code += &text;
        }
        blocks.push(Block { line: page[..range.start].matches('\n').count() + 1, language, code });
    }
    blocks
}
