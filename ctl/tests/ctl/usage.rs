//! Usage errors are reported without contacting a manager.

use crate::manager::unused_address;
use crate::run::goatctl;

#[tokio::test(flavor = "multi_thread")]
async fn usage_errors_name_the_option_and_the_expected_format() {
    let unused_address = unused_address().await;
    for (line, texts) in [
        ("run --replicas -1 echo:1", ["--replicas", "not in"]),
        ("run -e A echo:1", ["--env", "KEY=VALUE"]),
        ("run -p 99999:80 echo:1", ["--publish", "HOST:CONTAINER"]),
        ("run --memory lots echo:1", ["--memory", "64MiB"]),
        ("run --cpu -1 echo:1", ["--cpu", "0.5"]),
        ("run --restart never echo:1", ["--restart", "on-failure[:N]"]),
        ("run --restart on-failure:-1 echo:1", ["--restart", "on-failure[:N]"]),
        ("run --health-http http://a echo:1", ["--health-http", "8080/healthz"]),
        ("run --health-tcp 0 echo:1", ["--health-tcp", "from 1 to 65535"]),
        ("run --health-tcp 80 --health-http 80 echo:1", ["--health-tcp", "--health-http"]),
        ("run --health-tcp 80 --health-interval 5 echo:1", ["--health-interval", "10s"]),
        ("run --health-tcp 80 --health-retries -1 echo:1", ["--health-retries", "not in"]),
        ("run --strategy tight echo:1", ["--strategy", "spread, binpack, epvm"]),
        ("run --constraint zone=a echo:1", ["--constraint", "LABEL==VALUE"]),
        ("run --stop-grace 5 echo:1", ["--stop-grace", "10s"]),
        ("run", ["an image is required", "goatctl run IMAGE"]),
        ("run --driver process", ["requires a program", "goatctl run --driver process"]),
        ("node ls --frobnicate", ["--frobnicate", "--help"]),
        ("node ls --timeout 0s", ["--timeout", "greater than zero"]),
        ("node ls -H ftp://m1", ["--address", "only contain a host"]),
        ("node ls -q -o json", ["--quiet", "--output"]),
        ("task ls --state runing", ["--state", "running"]),
        ("task logs web.1 -o json", ["cannot be printed as JSON", "-o json"]),
        ("service scale web many", ["REPLICAS", "many"]),
    ] {
        let ended = goatctl(&unused_address, line).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (2, ""), "{line}: {ended:?}");
        assert!(texts.iter().all(|text| ended.stderr.contains(text)), "{line}: {}", ended.stderr);
        assert!(ended.stderr.starts_with("error: "), "{line}: {}", ended.stderr);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn help_version_and_completion_need_no_manager() {
    let unused_address = unused_address().await;
    let help = goatctl(&unused_address, "--help").await;
    assert!(help.lines().iter().any(|line| line.starts_with("Exit codes: 0 success")), "{help:?}");
    assert!(goatctl(&unused_address, "version --client").await.stdout.starts_with("goatctl "));
    assert!(goatctl(&unused_address, "version --client -o json").await.json()["version"].is_string());
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            goatctl(&unused_address, &format!("completion {shell}")).await.stdout.contains("transfer-leader"),
            "{shell}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_short_help_of_a_service_fits_two_screens_and_the_long_one_has_all_options() {
    let unused_address = unused_address().await;
    for command in ["run", "service create", "service update"] {
        let short = goatctl(&unused_address, &format!("{command} -h")).await.stdout;
        assert!(short.lines().count() <= 80 && short.contains("--replicas"), "{short}");
        let long = goatctl(&unused_address, &format!("{command} --help")).await.stdout;
        assert!(long.contains("--oom-score-adj") && long.contains("Container options:"), "{long}");
    }
}
