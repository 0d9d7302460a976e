//! The messages `sqlFence` and `redisFence`. The session keeps no state for a fence, so a message that checks a result repeats
//! the arguments with which the fence was built.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::fence::{RedisFence, SqlFence, Step, check};
use crate::{Failure, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sql {
    dialect: String,
    table: String,
    sequencers: Vec<String>,
    placeholders: [String; 2],
    #[serde(default)]
    restores: bool,
    rows: Option<Vec<Option<(i64, i64)>>>,
}

impl Sql {
    pub(super) fn run(self) -> Result<Value> {
        let placeholders = self.placeholders.each_ref().map(String::as_str);
        let fence = SqlFence::new(&self.dialect, &self.table, &self.sequencers, placeholders)?;
        if let Some(rows) = self.rows {
            if rows.len() != fence.steps.len() {
                return Err(Failure::invalid("a fence checks one row for each of its steps"));
            }
            return fence
                .steps
                .iter()
                .zip(rows)
                .try_for_each(|(step, row)| check(step, row))
                .map(Value::from);
        }
        let step = |step: &Step| json!({ "update": step.raise, "select": step.look, "name": step.name, "token": step.token() });
        let steps: Value = fence.steps.iter().map(step).collect();
        let SqlFence { token, declare, reset, restore, .. } = fence;
        Ok(if self.restores || restore.is_empty() {
            json!({ "steps": steps, "token": token, "declare": declare, "reset": reset, "restore": restore })
        } else {
            json!({ "steps": steps, "token": null, "declare": null, "reset": null, "restore": [] })
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Redis {
    sequencer: String,
    key: String,
    command: Option<String>,
    script: Option<String>,
    keys: Vec<String>,
    arguments: Vec<String>,
    error: Option<String>,
}

impl Redis {
    pub(super) fn run(self) -> Result<Value> {
        let fence = RedisFence::new(&self.sequencer, self.key.as_bytes())?;
        if let Some(error) = &self.error {
            return fence.check_error(error).map(Value::from);
        }
        let [mut keys, arguments] = [self.keys, self.arguments]
            .map(|texts| texts.into_iter().map(String::into_bytes).collect::<Vec<_>>());
        let (source, keys, arguments) = match (&self.command, &self.script) {
            (Some(name), _) => fence.command(name, keys.pop().unwrap_or_default(), arguments)?,
            (None, Some(code)) => fence.script(code, keys, arguments)?,
            (None, None) => fence.enter()?,
        };
        let texts =
            |all: Vec<Vec<u8>>| all.iter().map(|bytes| String::from_utf8_lossy(bytes)).collect::<Value>();
        Ok(json!({ "source": source, "keys": texts(keys), "arguments": texts(arguments) }))
    }
}
