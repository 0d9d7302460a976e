//! What a SQL engine refuses, and how it says so.

use leasehold_core::{Claim, Engine, Error, ErrorKind};

use crate::requests::{claim, token};

/// A claim that the database cannot store fails without affecting the rest of its batch. Returns its error.
pub async fn unstorable_claim_fails_alone(engine: &impl Engine, bad: Claim) -> Error {
    let answers = engine.join(&[claim("a", 1), bad, claim("c", 3)]).await;
    token(answers[0].as_ref().unwrap());
    token(answers[2].as_ref().unwrap());
    let error = answers[1].clone().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    error
}
