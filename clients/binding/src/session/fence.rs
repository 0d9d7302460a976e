//! The messages `sqlFence` and `redisFence`. The session keeps no state for a fence, so a message that checks a result repeats
//! the arguments with which the fence was built.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::fence::{self, Declaration, RedisFence, Step};
use crate::{Failure, Result};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sql {
    dialect: String,
    table: String,
    sequencers: Vec<String>,
    placeholder: String,
    rows: Option<Vec<Vec<(i64, i64)>>>,
}

impl Sql {
    pub(super) fn run(self) -> Result<Value> {
        let plan = fence::plan(&self.dialect, &self.table, &self.sequencers, &self.placeholder)?;
        if let Some(rows) = self.rows {
            if rows.len() != plan.steps.len() {
                return Err(Failure::invalid("a fence checks the rows of each of its steps"));
            }
            let mut steps = plan.steps.iter().zip(rows);
            return steps.try_for_each(|(step, rows)| fence::check(step, &rows)).map(Value::from);
        }
        let [steps, restore] =
            [plan.steps, plan.restore].map(|steps| steps.iter().map(step).collect::<Value>());
        let (declare, reset) = match plan.declare {
            Some(Declaration::Statement { sql, reset }) => (Some(sql), reset),
            _ => (None, None),
        };
        Ok(json!({ "steps": steps, "declare": declare, "reset": reset, "restore": restore }))
    }
}

fn step(step: &Step) -> Value {
    let value = |value: &fence::Value| match value {
        fence::Value::Text(text) => json!(text),
        fence::Value::Token(token) => json!(token),
    };
    json!({ "sql": step.sql, "values": step.values.iter().map(value).collect::<Value>(), "reads": step.reads() })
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
