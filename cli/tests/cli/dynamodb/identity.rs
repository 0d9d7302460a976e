//! Which AWS identity signs, if several are configured or one fails. Every provider is a mock.

use std::fs;

use super::{Aws, KEYS};

const TABLE: &str = "dynamodb://locks?timeout=60s";
/// URLs that name the same locks for every account.
const UNIQUE: [&str; 2] =
    ["arn:aws:dynamodb:us-east-1:111111111111:table/locks?timeout=60s", "s3://locks?timeout=60s"];

const SSO: &str = "sso_session = corp\nsso_account_id = 111111111111\nsso_role_name = Locks\n";
const PROCESS: &str = "credential_process = cat 'process output'\n";
const OLD: &str = "aws_access_key_id = OLD\naws_secret_access_key = secret\n";
const ROLE: &str = "role_arn = arn:aws:iam::111111111111:role/Locks\n";
const TOKEN: &str = "web_identity_token_file = token\n";
const WEB: [(&str, &str); 2] =
    [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "arn:aws:iam::111111111111:role/Locks")];
const NAMED: (&str, &str) = ("AWS_PROFILE", "default");

const AS_OLD: &str = "dynamodb:OLD";
const AS_PROCESS: &str = "dynamodb:PROCESS";
const AS_SSO: &str = "sso: dynamodb:SSO";
const AS_WEB: &str = "sts: dynamodb:ASSUMEDROLE00000";
const AS_CONTAINER: &str = "container: dynamodb:CONTAINER";

/// A home directory whose default profile has these settings in the two files.
fn home(config: &[&str], credentials: &str) -> Aws {
    let aws = Aws::new();
    let session = "[sso-session corp]\nsso_start_url = http://127.0.0.1/start\nsso_region = eu-central-1";
    fs::write(aws.world.path(".aws/config"), format!("{session}\n[default]\n{}", config.concat())).unwrap();
    fs::write(aws.world.path(".aws/credentials"), format!("[default]\n{credentials}")).unwrap();
    fs::write(aws.world.path("boto"), format!("[Credentials]\n{OLD}")).unwrap();
    aws
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn where_boto3_would_choose_another_source_only_an_arn_or_a_bucket_is_accepted() {
    let other_role = ("AWS_ROLE_ARN", "arn:aws:iam::222222222222:role/Locks");
    for (aws, variables, ours, to_remove, requests) in [
        (home(&[SSO], OLD), &[][..], "the keys", "the SSO settings", AS_OLD),
        (home(&[SSO, PROCESS], ""), &[], "the `credential_process`", "the SSO settings", AS_PROCESS),
        (home(&[PROCESS, OLD], ""), &[], "the keys", "the `credential_process`", AS_OLD),
        (home(&["login_session = me\n", OLD], ""), &[], "the keys", "the `login_session`", AS_OLD),
        (home(&[ROLE], OLD), &[], "the keys", "the `role_arn`", AS_OLD),
        (home(&[SSO], ""), &WEB, "the SSO settings", "the web identity", AS_SSO),
        (home(&[], OLD), &WEB, "the keys", "the web identity", AS_OLD),
        (
            home(&[PROCESS], ""),
            &[WEB[0], WEB[1], NAMED],
            "the `credential_process`",
            "the web identity",
            AS_PROCESS,
        ),
        (home(&[ROLE, TOKEN], ""), &[other_role], "the `role_arn`", "the web identity", AS_WEB),
        (home(&[], OLD), &[KEYS[0]], "the keys", "AWS_ACCESS_KEY_ID", AS_OLD),
        (
            home(&[], OLD),
            &[NAMED, ("AWS_DEFAULT_PROFILE", "other")],
            "the keys",
            "AWS_DEFAULT_PROFILE",
            AS_OLD,
        ),
        (home(&[], ""), &[WEB[0]], "the container's role", "the web identity", AS_CONTAINER),
        (
            home(&[], ""),
            &[("BOTO_CONFIG", "boto")],
            "the container's role",
            "the keys in `boto`",
            AS_CONTAINER,
        ),
    ] {
        let (ended, sent) = aws.ls_at(TABLE, variables);
        assert_eq!((ended.code(), sent.as_str()), (69, ""), "{ours}, {to_remove}: {ended:?}");
        for words in [format!("has so far used {ours}"), format!("to keep today's locks, remove {to_remove}")]
        {
            assert!(ended.err.contains(&words), "{words}: {}", ended.err);
        }
        for url in UNIQUE {
            let (ended, sent) = aws.ls_at(url, variables);
            assert_eq!(sent, requests, "{url}, {ours}, {to_remove}: {ended:?}");
        }
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn several_sources_are_accepted_if_boto3_chooses_the_same() {
    let assumed = "sts:OLD dynamodb:ASSUMEDROLE00000";
    for (aws, options, variables, requests) in [
        (home(&[PROCESS], OLD), "", &[][..], AS_OLD),
        (home(&["sso_region = eu-central-1\n"], OLD), "", &[], AS_OLD),
        (home(&[SSO], OLD), "", &KEYS, "dynamodb:VARIABLE"),
        (home(&[PROCESS], ""), "", &WEB, AS_WEB),
        (home(&[ROLE, TOKEN], ""), "", &WEB, AS_WEB),
        (home(&[ROLE, "source_profile = default\n"], OLD), "", &WEB, assumed),
        (home(&[SSO], ""), "&profile=default", &[WEB[0], WEB[1], KEYS[0]], AS_SSO),
        (home(&[], OLD), "", &[NAMED, ("AWS_DEFAULT_PROFILE", "default"), ("BOTO_CONFIG", "boto")], AS_OLD),
        (home(&[], ""), "", &[WEB[1], KEYS[1]], AS_CONTAINER),
    ] {
        let (ended, sent) = aws.ls(options, variables);
        assert_eq!(sent, requests, "{variables:?}: {ended:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_web_identity_that_fails_is_not_replaced_by_the_containers_role() {
    let aws = home(&[], "");
    for (variables, words, requests) in [
        (
            [WEB[0], ("AWS_ROLE_ARN", "arn:aws:iam::111111111111:role/Forbidden")],
            "not in the trust policy",
            "sts:",
        ),
        ([("AWS_WEB_IDENTITY_TOKEN_FILE", "missing"), WEB[1]], "cannot read `missing`", ""),
    ] {
        for url in [TABLE, UNIQUE[0], UNIQUE[1]] {
            let (ended, sent) = aws.ls_at(url, &variables);
            assert_eq!((ended.code(), sent.as_str()), (69, requests), "{url}: {ended:?}");
            assert!(ended.err.contains(words), "{}", ended.err);
        }
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_file_that_cannot_be_used_is_not_replaced_by_the_containers_role() {
    let (aws, keys) = (home(&[], ""), format!("[default]\n{OLD}"));
    let padded = |bytes: usize| (keys.clone() + &"\n".repeat(bytes - keys.len())).into_bytes();
    for (content, words, requests) in [
        (padded((1 << 20) + 1), "the limit of 1 MiB", ""),
        (format!("\u{feff}{keys}").encode_utf16().flat_map(u16::to_le_bytes).collect(), "as UTF-8", ""),
        (padded(1 << 20), "no such table", AS_OLD),
        ([keys.as_bytes(), b"# caf\xe9\n"].concat(), "as UTF-8", ""),
        (format!("\u{feff}{keys}# café\r\n").into_bytes(), "no such table", AS_OLD),
    ] {
        fs::write(aws.world.path(".aws/credentials"), content).unwrap();
        let (ended, sent) = aws.ls("", &[]);
        assert!(sent == requests && ended.err.contains(words), "{sent}: {ended:?}");
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_path_with_an_unexpanded_variable_is_not_replaced_by_the_containers_role() {
    let aws = home(&[], "");
    for variable in [
        ("AWS_SHARED_CREDENTIALS_FILE", "$HOME/keys"),
        ("AWS_CONFIG_FILE", "${UNSET}/config"),
        ("AWS_CONFIG_FILE", "~ci/config"),
        ("BOTO_CONFIG", "%HOME%/boto"),
    ] {
        let (ended, sent) = aws.ls("", &[variable]);
        assert!(sent.is_empty() && ended.err.contains(variable.0), "{sent}: {ended:?}");
        assert_eq!(aws.ls_at(UNIQUE[0], &[variable]).1, AS_CONTAINER);
        assert_eq!(aws.ls("", &[variable, KEYS[0], KEYS[1]]).1, "dynamodb:VARIABLE");
    }
    fs::write(aws.world.path("$keys"), format!("[default]\n{OLD}")).unwrap();
    for (path, requests) in [("$keys", AS_OLD), ("~/missing", AS_CONTAINER)] {
        assert_eq!(aws.ls("", &[("AWS_SHARED_CREDENTIALS_FILE", path)]).1, requests);
    }
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_command_without_an_end_is_refused() {
    let (ended, sent) = home(&["credential_process = yes\n"], "").ls("", &[]);
    assert!(sent.is_empty() && ended.err.contains("the limit of 1 MiB"), "{sent}: {ended:?}");
}

/// The command gives a revoked key, so that the client reads the changed profile.
#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn a_running_client_does_not_follow_its_profile_to_another_account() {
    let aws = home(&[SSO], "");
    fs::rename(aws.world.path(".aws/config"), aws.world.path("later")).unwrap();
    let given = r#"{ "Version": 1, "AccessKeyId": "REVOKED", "SecretAccessKey": "secret" }"#;
    fs::write(aws.world.path("give"), format!("mv later .aws/config; echo '{given}'")).unwrap();
    fs::write(aws.world.path(".aws/config"), "[default]\ncredential_process = sh give\n").unwrap();
    assert_eq!(aws.ls("", &[]).1, "dynamodb:REVOKED");
}

#[test]
#[cfg_attr(not(feature = "default"), ignore = "without the default features")]
fn expired_credentials_sign_until_aws_refuses_them_and_then_the_client_waits_for_new_ones() {
    let aws = home(&["credential_process = sh give\n"], "");
    let expired = |key| {
        format!(
            r#"'{{ "Version": 1, "AccessKeyId": "{key}", "SecretAccessKey": "s", "Expiration": "2020-01-01T00:00:00Z" }}'"#
        )
    };
    let outage = format!(
        "echo >> calls; case $(wc -l < calls) in 1) echo {};; 2) exit 1;; *) cat 'process output';; esac",
        expired("REVOKED")
    );
    for (script, last) in [(format!("echo {}", expired("STALE")), "dynamodb:STALE"), (outage, AS_PROCESS)] {
        fs::write(aws.world.path("give"), script).unwrap();
        let (ended, sent) = aws.ls("", &[]);
        assert!(sent.ends_with(last) && ended.err.contains("no such table"), "{sent}: {ended:?}");
    }
}
