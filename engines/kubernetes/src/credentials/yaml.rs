//! Parses YAML within limits. The loader has none: it recurses for each level, and makes a copy for each anchor and alias.

use std::collections::HashMap;

use serde_json::Value;
use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, ScanError, Yaml, YamlLoader};

/// The limit for the file, and for its keys and values together with their copies.
pub(super) const BYTES_MAX: usize = 16 << 20;
const VALUES_MAX: usize = 500_000;
const DEPTH_MAX: usize = 64;

/// The size of a value with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    bytes: usize,
    depth: usize,
}

impl Size {
    fn add(&mut self, part: Self) {
        self.values += part.values;
        self.bytes += part.bytes;
        self.depth = self.depth.max(part.depth);
    }
}

/// The first document of `text`. An error continues a sentence about the file, and quotes nothing from it.
pub(super) fn parse(text: &str) -> Result<Value, String> {
    check_size(text)?;
    Ok(YamlLoader::load_from_str(text).map_err(malformed)?.first().map(to_json).unwrap_or_default())
}

fn malformed(error: ScanError) -> String {
    // Only this message of the parser quotes the file.
    let cause = if error.info().contains("duplicated key") { "a key is repeated" } else { error.info() };
    format!(
        "is not valid YAML at line {}: {}; correct it",
        error.marker().line(),
        cause.replace(char::is_control, "?")
    )
}

fn check_size(text: &str) -> Result<(), String> {
    let (mut parser, mut total) = (Parser::new_from_str(text), Size::default());
    // The lists and maps that have not ended yet, each with its anchor, which is 0 if it has none.
    let mut open: Vec<(usize, Size)> = Vec::new();
    let mut anchors = HashMap::new();
    loop {
        let (event, at) = parser.next_token().map_err(malformed)?;
        let empty = Size { values: 1, ..Size::default() };
        let (new, ended) = match event {
            Event::StreamEnd => return Ok(()),
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, empty));
                (empty, None)
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let ended = open.pop().map(|(anchor, size)| (anchor, Size { depth: size.depth + 1, ..size }));
                (Size::default(), ended)
            }
            Event::Scalar(text, _, anchor, _) => {
                let size = Size { bytes: text.len(), ..empty };
                (size, Some((anchor, size)))
            }
            Event::Alias(anchor) => {
                let size = anchors.get(&anchor).copied().unwrap_or(empty);
                (size, Some((0, size)))
            }
            _ => continue,
        };
        total.add(new);
        if let Some((anchor, size)) = ended {
            if anchor > 0 {
                anchors.insert(anchor, size);
                total.add(size);
            }
            if let Some((_, parent)) = open.last_mut() {
                parent.add(size);
            }
        }
        let line = at.line();
        if open.len() + new.depth > DEPTH_MAX {
            return Err(format!(
                "is nested more than {DEPTH_MAX} levels deep at line {line}; remove that value"
            ));
        }
        if total.values > VALUES_MAX || total.bytes > BYTES_MAX {
            return Err(format!(
                "has more than {VALUES_MAX} values or {} MiB by line {line}, with a copy for each anchor and alias; remove what \
                 this context does not need",
                BYTES_MAX >> 20
            ));
        }
    }
}

/// Converts YAML to JSON. Numbers become strings, because a name may look like a number, as in a context named `1`.
fn to_json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => text.as_str().into(),
        Yaml::Integer(number) => number.to_string().into(),
        Yaml::Boolean(value) => (*value).into(),
        Yaml::Array(items) => items.iter().map(to_json).collect(),
        Yaml::Hash(map) => {
            map.iter().filter_map(|(key, value)| Some((key.as_str()?, to_json(value)))).collect()
        }
        _ => Value::Null,
    }
}
