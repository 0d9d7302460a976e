//! Checks the variables of libpq's options that leasehold does not support.
//!
//! They may be meant for other programs, so they only cause a warning, unless they protect a password that is meant for those
//! programs too: one that comes from the environment, the service file or the password file.

use leasehold_core::Result;
use leasehold_core::tls::Mode;
use leasehold_core::url::EngineUrl;
use tokio_postgres::config::ChannelBinding;

use super::foreign::{UNSUPPORTED, Unsupported};
use super::parameters::Parameters;
use super::{Config, Endpoint};
use crate::error::bad_url;
use crate::system::is_socket;

/// `shares_password` is whether the password is one that libpq would use too. `names_mode` is whether anything sets `sslmode`.
pub(super) fn check(
    config: &Config,
    parameters: &Parameters,
    url: &mut EngineUrl,
    shares_password: bool,
    names_mode: bool,
) -> Result<()> {
    for option @ Unsupported { name, reason, .. } in UNSUPPORTED {
        let Some(variable) = option.variable.filter(|_| !parameters.waived.contains(name)) else { continue };
        let Some(value) = url.variable(variable).filter(|value| !option.accepts(value)) else { continue };
        if shares_password && is_unmet(config, name, &value, names_mode) {
            return Err(bad_url(format!(
                "the password comes from the environment or a file, and cannot be protected as `{variable}` demands: {reason}; \
                 to connect without that, unset the variable, or add an empty `{name}=` to the engine URL"
            )));
        }
        url.warn(format!("`{variable}` is set but not used: {reason}"), "unset it");
    }
    Ok(())
}

/// Whether this value of the option would make libpq withhold the password from a server that `config` gives it to.
fn is_unmet(config: &Config, option: &str, value: &str, names_mode: bool) -> bool {
    let endpoints = Endpoint::all(&config.server);
    let has_socket = endpoints.iter().any(|endpoint| is_socket(&endpoint.host));
    let has_tcp = !endpoints.iter().all(|endpoint| is_socket(&endpoint.host));
    let mode = config.tls_in_effect().0;
    match option {
        "require_auth" => {
            let enforces_scram = config.server.get_channel_binding() == ChannelBinding::Require;
            !(enforces_scram && value.split(',').any(|method| method == "scram-sha-256"))
        }
        "requirepeer" => has_socket,
        "gssencmode" => has_tcp,
        "requiressl" => has_tcp && !names_mode,
        "sslcrl" | "sslcrldir" => has_tcp && matches!(mode, Mode::VerifyCa | Mode::VerifyFull),
        "ssl_min_protocol_version" => has_tcp && mode != Mode::Disable,
        _ => false,
    }
}
