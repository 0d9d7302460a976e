use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::*;
use crate::clock::manual::ManualClock;

/// An engine whose URL has its login in `user=` and `password=`.
struct Engine {
    logins: Logins,
    clock: Arc<ManualClock>,
    env: Env,
}

fn parse(mut url: EngineUrl) -> Result<Login> {
    assert_eq!(url.take("db").as_deref(), Some("1"), "only the login may change");
    Ok(Login::new(url.take("user").as_deref(), url.take("password").as_deref()))
}

const URL: &str = "x://h?db=1&user=me&password=one";

impl Engine {
    fn new(credentials: Credentials) -> Self {
        let (url, clock) =
            (EngineUrl::parse(URL).unwrap().with_credentials(credentials), Arc::<ManualClock>::default());
        let logins = Logins::of_url(url.clone(), parse(url).unwrap(), parse);
        Self { logins, env: Env { clock: clock.clone(), ..Env::system() }, clock }
    }

    fn with_file(name: &str) -> (Self, impl Fn(Option<&str>) + use<>) {
        let file = Arc::new(Mutex::new(Some(URL.to_owned())));
        let read = Arc::clone(&file);
        let engine =
            Self::new(Credentials::default().rereading_url(name, move || read.lock().unwrap().clone()));
        (engine, move |text: Option<&str>| *file.lock().unwrap() = text.map(Into::into))
    }

    /// The callback's results are `t1`, `t2` and so on, except that these calls fail.
    fn with_callback(failing: &'static [usize]) -> (Self, Arc<AtomicUsize>) {
        let calls = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&calls);
        let engine = Self::new(Credentials::callback(move || {
            let nth = counter.fetch_add(1, Relaxed) + 1;
            async move { if failing.contains(&nth) { Err("logged out") } else { Ok(format!("t{nth}")) } }
        }));
        (engine, calls)
    }

    /// The logins that a new connection sends to a server that accepts only `valid`.
    async fn connect(&self, valid: &str) -> Result<String> {
        let (mut login, mut sent) = (self.logins.for_connection(&self.env).await?, Vec::new());
        loop {
            let text = format!("{}:{}", login.user.as_deref().unwrap(), login.password.as_deref().unwrap());
            let verdict = if text == valid { Verdict::Accepted } else { Verdict::Refused };
            sent.push(text);
            if !login.retry_after(verdict).await? {
                return Ok(sent.join(" "));
            }
        }
    }

    fn pass(&self, seconds: u64) {
        self.clock.advance(Duration::from_secs(seconds));
    }
}

#[tokio::test]
async fn a_connection_sends_the_files_login_and_then_the_one_that_worked() {
    let (engine, write) = Engine::with_file("a file");
    assert_eq!(engine.connect("me:one").await.unwrap(), "me:one");
    write(Some("x://h?db=1&user=you&password=two"));
    assert_eq!(engine.connect("me:one").await.unwrap(), "you:two me:one");
    assert_eq!(engine.connect("me:one").await.unwrap(), "me:one");
    assert_eq!(engine.connect("you:two").await.unwrap(), "me:one you:two");
    assert_eq!(engine.connect("nobody").await.unwrap(), "you:two");
}

#[tokio::test]
async fn a_missing_or_half_written_file_changes_nothing() {
    let (engine, write) = Engine::with_file("a file");
    for text in [None, Some(""), Some("x://h?db=1"), Some("x://h?db=1&user=you"), Some("x://h?db=1&pass")] {
        write(text);
        assert_eq!(engine.connect("me:one").await.unwrap(), "me:one", "{text:?}");
    }
}

#[tokio::test]
async fn other_changes_are_not_applied_and_cause_one_warning() {
    static WARNINGS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    crate::warnings::set_handler(|warning| WARNINGS.lock().unwrap().push(warning.into()));
    let (engine, write) = Engine::with_file("the moved file");
    let warnings = || WARNINGS.lock().unwrap().iter().filter(|text| text.contains("the moved file")).count();
    write(Some("x://h?password=two&user=me&db=1"));
    assert_eq!((engine.connect("me:two").await.unwrap().as_str(), warnings()), ("me:two", 0));
    write(Some("x://h?db=2&user=me&password=three"));
    for _ in 0..2 {
        assert_eq!((engine.connect("me:three").await.unwrap().as_str(), warnings()), ("me:three", 1));
    }
}

#[tokio::test]
async fn requests_reread_the_file_after_a_second() {
    let (engine, write) = Engine::with_file("a file");
    let password = async || engine.logins.for_request(&engine.env).await.unwrap().password.clone().unwrap();
    assert_eq!(password().await, "one");
    write(Some("x://h?db=1&user=me&password=two"));
    assert_eq!(password().await, "one");
    engine.pass(1);
    assert_eq!(password().await, "two");
}

#[tokio::test]
async fn a_password_that_the_program_has_set_stays() {
    let (mut engine, write) = Engine::with_file("a file");
    engine.logins = engine.logins.opened(Login::new(Some("me"), Some("own")));
    write(Some("x://h?db=1&user=me&password=two"));
    assert_eq!(engine.connect("me:two").await.unwrap(), "me:own");
}

#[tokio::test]
async fn many_connections_share_one_call_of_the_callback() {
    let (engine, calls) = Engine::with_callback(&[]);
    for (valid, expected) in [("me:t1", 1), ("me:t2", 2)] {
        for sent in join_all((0..100).map(|_| engine.connect(valid))).await {
            assert!(sent.unwrap().ends_with(valid));
        }
        assert_eq!(calls.load(Relaxed), expected);
    }
    engine.pass(30);
    assert_eq!(engine.connect("me:t3").await.unwrap(), "me:t3");
}

#[tokio::test]
async fn a_result_that_never_worked_is_replaced_once_a_second() {
    let (engine, _) = Engine::with_callback(&[]);
    for _ in 0..2 {
        assert_eq!(engine.connect("nobody").await.unwrap(), "me:t1");
    }
    engine.pass(1);
    assert_eq!(engine.connect("nobody").await.unwrap(), "me:t1 me:t2");
}

#[tokio::test]
async fn a_failed_call_matters_only_if_no_login_works() {
    let (engine, _) = Engine::with_callback(&[1, 3, 4]);
    let error = engine.connect("me:t1").await.unwrap_err();
    assert!(error.is_transient() && error.to_string().ends_with("password: logged out"), "{error}");
    engine.pass(1);
    assert_eq!(engine.connect("me:t2").await.unwrap(), "me:t2");
    engine.pass(30);
    assert_eq!(engine.connect("me:t2").await.unwrap(), "me:t2");
    assert!(engine.connect("me:t5").await.unwrap_err().is_transient());
    engine.pass(1);
    assert_eq!(engine.connect("me:t5").await.unwrap(), "me:t5");
}

#[tokio::test]
async fn a_call_outlives_the_connection_that_started_it() {
    let (engine, calls) = Engine::with_callback(&[]);
    assert!(engine.connect("me:t1").now_or_never().is_none());
    assert_eq!((engine.connect("me:t1").await.unwrap().as_str(), calls.load(Relaxed)), ("me:t1", 1));
}

#[tokio::test]
async fn a_blocking_callback_may_name_the_user_panic_or_return_nothing() {
    let connect = async |callback: fn() -> Result<Login, String>| {
        let sent = Engine::new(Credentials::blocking_callback(callback)).connect("you:two").await;
        sent.unwrap_or_else(|error| error.to_string())
    };
    assert_eq!(connect(|| Ok(("you".to_owned(), "two".to_owned()).into())).await, "you:two");
    assert!(connect(|| panic!("on purpose")).await.ends_with("the callback panicked"));
    assert!(connect(|| Ok(String::new().into())).await.ends_with("the result is empty"));
}
