//! Reads the profiles in `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::environment::variable;

/// The settings of one section. A nested setting has a key such as `s3.endpoint_url`.
pub(crate) type Section = HashMap<String, String>;

/// The merged contents of the config file and the credentials file. Where both have a setting, the credentials file takes
/// precedence.
#[derive(Default)]
pub(crate) struct Files {
    /// The sections, keyed by their headers as the config file spells them: `profile NAME`, `services NAME` or
    /// `sso-session NAME`.
    sections: HashMap<String, Section>,
    /// Each file's path, with the reason if it cannot be read.
    pub(crate) paths: Vec<String>,
}

impl Files {
    pub(crate) fn read(is_wanted: fn(&Path) -> bool) -> Self {
        let mut files = Self::default();
        for (name, default, prefix) in [
            ("AWS_CONFIG_FILE", "~/.aws/config", ""),
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", "profile "),
        ] {
            let path = expand_home(&variable(name).unwrap_or_else(|| default.to_owned()));
            if !is_wanted(&path) {
                continue;
            }
            match fs::read(&path) {
                Ok(content) => {
                    files.add(&String::from_utf8_lossy(&content), prefix);
                    files.paths.push(path.display().to_string());
                }
                Err(error) => files.paths.push(format!("{} ({error})", path.display())),
            }
        }
        files
    }

    pub(crate) fn section(&self, kind: &str, name: &str) -> Option<&Section> {
        self.sections.get(&format!("{kind} {name}"))
    }

    fn add(&mut self, content: &str, prefix: &str) {
        let mut section = None;
        // The latest setting without a value, and its indentation. Following lines that are indented further are nested in that
        // setting.
        let mut parent = None::<(String, usize)>;
        for raw in content.trim_start_matches('\u{feff}').lines() {
            let (line, indentation) = (raw.trim(), raw.len() - raw.trim_start().len());
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            parent = parent.filter(|(_, outer)| indentation > *outer);
            if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                let header = match (prefix, header.trim()) {
                    ("", "default") => "profile default".to_owned(),
                    ("", header) => words(header).join(" "),
                    (prefix, name) => format!("{prefix}{name}"),
                };
                section = Some(self.sections.entry(header).or_default());
            } else if let Some(((key, value), section)) = line.split_once(['=', ':']).zip(section.as_mut()) {
                let (key, value) = (key.trim().to_ascii_lowercase(), value.trim());
                let value = if key == "credential_process" { value } else { value.trim_matches(['"', '\'']) };
                if let Some((parent, _)) = &parent {
                    section.insert(format!("{parent}.{key}"), value.to_owned());
                } else if value.is_empty() {
                    parent = Some((key, indentation));
                } else {
                    section.insert(key, value.to_owned());
                }
            }
        }
    }
}

pub(crate) fn expand_home(path: &str) -> PathBuf {
    path.strip_prefix("~/").zip(env::home_dir()).map_or_else(|| path.into(), |(rest, home)| home.join(rest))
}

/// Splits at whitespace, except inside quotes or after a backslash. Nothing is expanded.
pub(crate) fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, '"' | '\'') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(characters.next()),
            (None, _) if character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}
