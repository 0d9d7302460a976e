//! The standard traits of the public types.

use leasehold::{Name, Result, Roles, TOKEN_END, Token, blocking};
use serde_json::{from_value, json};

const _: fn(Roles) -> Box<dyn Sync> = |roles| Box::new(roles);

#[test]
fn a_token_converts_only_within_its_range() {
    let end = TOKEN_END.cast_signed();
    for (number, is_token) in [(-1, false), (0, false), (1, true), (end - 1, true), (end, false)] {
        let token = Token::try_from(number).ok();
        assert_eq!(token.map(i64::from), is_token.then_some(number));
        assert_eq!(token.map(u64::from), token.map(Token::get));
        assert_eq!(number.to_string().parse().ok(), token);
        assert_eq!(from_value(json!(number)).ok(), token);
    }
}

#[test]
fn a_name_is_validated_by_every_conversion() {
    for (text, is_name) in [("a/b", true), ("", false), ("a\n", false)] {
        for name in [text.parse().ok(), Name::try_from(text).ok(), from_value(json!(text)).ok()] {
            assert_eq!(name.as_ref().map(Name::as_ref), is_name.then_some(text));
        }
    }
}

#[test]
fn debug_leaves_out_the_engine() -> Result<()> {
    let mutex = blocking::connect_with(leasehold::connect("memory:").owner("me"))?.mutex("m")?;
    assert_eq!(mutex.name().as_str(), "m");
    let text = format!("{mutex:?}");
    assert!(
        text.contains(r#"Client { engine: "memory", owner: "me", ttl: 30s, .. }"#) && text.len() < 600,
        "{text}"
    );
    Ok(())
}
