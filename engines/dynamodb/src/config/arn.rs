//! A table's ARN: `arn:PARTITION:dynamodb:REGION:ACCOUNT:table/NAME`.

use leasehold_aws::refuse;
use leasehold_core::Result;

/// The parts of an ARN before the table's name.
#[derive(Clone, Debug)]
pub(super) struct Arn {
    partition: String,
    pub(super) region: String,
    account: String,
}

impl Arn {
    /// Parses an ARN. It also returns the table's name, which it does not validate.
    pub(super) fn parse(text: &str) -> Result<(Self, &str)> {
        let is_word =
            |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if let ["arn", partition, "dynamodb", region, account, resource] =
            text.splitn(6, ':').collect::<Vec<_>>()[..]
            && [partition, region, account].into_iter().all(is_word)
            && let Some(table) = resource.strip_prefix("table/").filter(|table| !table.contains('/'))
        {
            return Ok((
                Self { partition: partition.into(), region: region.into(), account: account.into() },
                table,
            ));
        }
        Err(refuse("expected the ARN of a DynamoDB table: `arn:aws:dynamodb:REGION:ACCOUNT:table/TABLE`"))
    }

    pub(super) fn of(&self, table: &str) -> String {
        format!("arn:{}:dynamodb:{}:{}:table/{table}", self.partition, self.region, self.account)
    }
}
