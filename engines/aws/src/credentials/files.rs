//! Reads the profiles in `~/.aws/config` and `~/.aws/credentials`.

use std::collections::HashMap;

use reqsign_core::Context;

use crate::error::causes;

/// The settings of one section.
pub(super) type Section = HashMap<String, String>;

/// Both files. Where both have a setting, the credentials file takes precedence.
#[derive(Default)]
pub(super) struct Files {
    /// By their headers in the config file: `profile NAME` or `sso-session NAME`.
    sections: HashMap<String, Section>,
    /// Each file's path, with the reason if it cannot be read.
    pub(super) paths: Vec<String>,
}

impl Files {
    pub(super) async fn read(context: &Context) -> Self {
        let mut files = Self::default();
        for (variable, default, prefix) in [
            ("AWS_CONFIG_FILE", "~/.aws/config", ""),
            ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", "profile "),
        ] {
            let path = context.env_var(variable).unwrap_or_else(|| default.to_owned());
            let path = context.expand_home_dir(&path).unwrap_or(path);
            match context.file_read(&path).await {
                Ok(content) => {
                    files.add(&String::from_utf8_lossy(&content), prefix);
                    files.paths.push(path);
                }
                Err(error) => files.paths.push(format!("{path} ({})", causes(&error))),
            }
        }
        files
    }

    pub(super) fn section(&self, kind: &str, name: &str) -> Option<&Section> {
        self.sections.get(&format!("{kind} {name}"))
    }

    fn add(&mut self, content: &str, prefix: &str) {
        let mut section = None;
        // The indentation of a setting without a value: the lines that are indented further are nested in it.
        let mut parent = None;
        for raw in content.trim_start_matches('\u{feff}').lines() {
            let (line, indentation) = (raw.trim(), raw.len() - raw.trim_start().len());
            if line.is_empty()
                || line.starts_with(['#', ';'])
                || parent.is_some_and(|outer| indentation > outer)
            {
                continue;
            }
            parent = None;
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
                if value.is_empty() {
                    parent = Some(indentation);
                } else {
                    section.insert(key, value.to_owned());
                }
            }
        }
    }
}

/// Splits at whitespace, except inside quotes or after a backslash. Nothing is expanded.
pub(super) fn words(line: &str) -> Vec<String> {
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
