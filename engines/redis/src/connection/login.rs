//! Which credentials a connection sends.
//!
//! The URL's credentials are tried first, exactly as written. Others are tried only if the URL has no password and the
//! server demands one. So a `REDISCLI_AUTH` that is meant for another server is never sent to a server that needs no
//! password.

use leasehold_core::Env;
use leasehold_core::credentials::Login;
use leasehold_core::credentials::logins::Verdict;
use redis::{ErrorKind, ProtocolVersion, RedisConnectionInfo, RedisError, RedisResult};

use crate::config::{Access, EnvPassword};
use crate::error;

/// Credentials to try after the server has refused the URL's.
struct Fallback<'a> {
    user: Option<&'a str>,
    password: &'a str,
    /// Where they come from, for the error if they are rejected.
    origin: String,
}

fn fallbacks<'a>(access: &'a Access, login: &'a Login) -> Vec<Fallback<'a>> {
    if login.password.as_ref().is_some_and(|password| !password.is_empty()) {
        return Vec::new();
    }
    let user = login.user.as_deref();
    let from_env = access.env_password.iter().map(|EnvPassword { variable, password }| Fallback {
        user,
        password,
        origin: format!("the password from `{variable}` was tried"),
    });
    let from_user = user.filter(|_| access.user_may_be_password).map(|password| Fallback {
        user: None,
        password,
        origin: "the text before `@` was tried as the password; for an ACL user write `USER:PASSWORD@`"
            .to_owned(),
    });
    from_env.chain(from_user).collect()
}

/// Runs `connect` with each login until the server accepts one, or fails for another reason.
pub(crate) async fn first_accepted<T, F: Future<Output = RedisResult<T>>>(
    access: &Access,
    env: &Env,
    connect: impl Fn(RedisConnectionInfo) -> F,
) -> RedisResult<T> {
    let no_password = |error| RedisError::from(std::io::Error::other(error));
    let mut login = access.logins.for_connection(env).await.map_err(no_password)?;
    loop {
        let result = with_fallbacks(access, &login, &connect).await;
        let verdict = match &result {
            Ok(_) => Verdict::Accepted,
            Err(error) if is_rejection(error) => Verdict::Refused,
            Err(_) => Verdict::Unknown,
        };
        if !login.retry_after(verdict).await.map_err(no_password)? {
            return result;
        }
    }
}

async fn with_fallbacks<T, F: Future<Output = RedisResult<T>>>(
    access: &Access,
    login: &Login,
    connect: &impl Fn(RedisConnectionInfo) -> F,
) -> RedisResult<T> {
    let mut result = connect(settings(access.db, login.user.as_deref(), login.password.as_deref())).await;
    let mut tried = Vec::new();
    for Fallback { user, password, origin } in fallbacks(access, login) {
        if !result.as_ref().is_err_and(is_rejection) {
            break;
        }
        result = connect(settings(access.db, user, Some(password))).await;
        tried.push(origin);
    }
    match result {
        Err(error) if is_rejection(&error) && !tried.is_empty() => {
            Err((ErrorKind::AuthenticationFailed, "WRONGPASS", tried.join("; ")).into())
        }
        // Replaces the server's message, because it quotes the arguments of an unknown command, and those of `HELLO`
        // include the password.
        Err(error) if error.detail().is_some_and(is_unknown_hello) => {
            Err((ErrorKind::RESP3NotSupported, "the server does not know `HELLO`").into())
        }
        result => result,
    }
}

fn is_rejection(error: &RedisError) -> bool {
    error.kind() == ErrorKind::AuthenticationFailed
        || ["NOAUTH", "WRONGPASS"].iter().any(|code| error::has_code(error, code))
}

fn is_unknown_hello(detail: &str) -> bool {
    let detail = detail.to_ascii_lowercase();
    detail.contains("unknown command") && detail.contains("hello")
}

fn settings(db: i64, user: Option<&str>, password: Option<&str>) -> RedisConnectionInfo {
    let mut settings = RedisConnectionInfo::default()
        .set_protocol(ProtocolVersion::RESP3)
        .set_db(db)
        .set_skip_set_lib_name();
    if let Some(user) = user {
        settings = settings.set_username(user);
    }
    if let Some(password) = password {
        settings = settings.set_password(password);
    }
    settings
}
