//! Opening one type of engine from a URL.

/// Defines `try_open`, `try_open_in`, `open`, `refused` and `client` for an engine type and its configuration type.
#[macro_export]
macro_rules! engine_helpers {
    ($engine:ty, $config:ty) => {
        pub(crate) async fn try_open_in(
            url: &str,
            env: leasehold_core::Env,
        ) -> leasehold_core::Result<$engine> {
            <$engine>::open(<$config>::from_url(leasehold_core::url::EngineUrl::parse(url)?)?, env).await
        }

        pub(crate) async fn try_open(url: &str) -> leasehold_core::Result<$engine> {
            try_open_in(url, leasehold_core::Env::system()).await
        }

        pub(crate) async fn open(url: &str) -> $engine {
            try_open(url).await.unwrap()
        }

        /// The error message for a URL that cannot be opened.
        pub(crate) async fn refused(url: &str) -> String {
            try_open(url).await.expect_err("the URL is refused").to_string()
        }

        /// A client with its own engine.
        pub(crate) async fn client(url: &str, ttl: std::time::Duration) -> leasehold_core::Client {
            leasehold_core::Client::builder(open(url).await).ttl(ttl).spawn().unwrap()
        }
    };
}
