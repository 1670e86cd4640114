//! Reloads the cluster key (the secret file that all nodes share) and the TLS certificate of this node from their files, every
//! two seconds and at SIGHUP.
use crate::{
    monitoring::{alerts::AlertKind, monitor::Monitor},
    node::signals::reload_signal,
    security::keys::{KeyProblem, Security, check_validities},
    telemetry::catalog::CERTIFICATE_EXPIRES,
};
use corduroy_tls::ClusterKey;
use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{
    task::{JoinError, spawn_blocking},
    time::sleep,
};

/// How often the file is read.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Reports the problems of one kind to the log and as alerts. A problem that lasts is reported once.
struct Reporter {
    kind: AlertKind,
    reported: Option<String>,
}

impl Reporter {
    /// Takes the current problem, and returns its text.
    fn report(&mut self, monitor: &Monitor, problem: Option<KeyProblem>) -> Option<String> {
        let problem = problem.map(|problem| problem.to_string());
        if let Some(text) = problem.clone().filter(|_| problem != self.reported) {
            tracing::warn!("{text}");
            monitor.alert(self.kind, "", text, 1);
        }

        self.reported.clone_from(&problem);
        problem
    }
}

/// Keeps the cluster key of a node up to date until the node stops. Fails only if loading the key panics.
pub(crate) async fn watch(monitor: Arc<Monitor>, security: Arc<Security>) -> Result<(), JoinError> {
    let expires = monitor.metrics.recorder.gauge(&CERTIFICATE_EXPIRES, &[]);
    let mut reload = reload_signal();
    let mut key_reporter = Reporter { kind: AlertKind::ClusterKey, reported: None };
    let mut certificate_reporter = Reporter { kind: AlertKind::TlsCertificate, reported: None };

    while !monitor.life.is_stopping() {
        let path = security.path.clone();
        let loaded = spawn_blocking(move || ClusterKey::load(&path)).await?;
        let now = SystemTime::now();
        security.update(loaded, now);
        monitor.observations.set_key_fingerprint(security.key().fingerprint());

        let left = security.key().expires().duration_since(now);
        expires.set(left.map_or_else(|late| -late.duration().as_secs_f64(), |left| left.as_secs_f64()));

        let key_problem = key_reporter.report(&monitor, security.status(now).err());
        monitor.observations.set_key_problem(key_problem);

        let reloaded = reload_certificate(&monitor, &security).await;
        let certificate_problem = certificate_reporter.report(&monitor, reloaded.err());
        monitor.observations.set_certificate_problem(certificate_problem);

        tokio::select! {
            _ = reload.recv() => {}
            () = sleep(CHECK_INTERVAL) => {}
            () = monitor.life.stopping() => {}
        }
    }
    Ok(())
}

/// Reloads `tls.certificate`, and checks its times. If its files cannot be used, the node keeps its current certificate.
async fn reload_certificate(monitor: &Monitor, security: &Security) -> Result<(), KeyProblem> {
    let Some(first) = monitor.life.config.security.certificate.clone() else { return Ok(()) };
    let loaded = spawn_blocking(move || first.reload()).await.map_err(KeyProblem::ReloadPanicked)?;
    let certificate = loaded.map_err(KeyProblem::CertificateNotUpdated)?;
    if security.tls().set_certificate(&certificate) {
        tracing::info!("tls.certificate has changed and is in use");
    }
    check_validities(certificate.validities(), SystemTime::now())
}
