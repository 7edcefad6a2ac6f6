//! Commands that configure the ingress, and record certificate orders and their results (INGRESS.md I8, I10).

mod kept;
mod requests;

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{Revision, SecretName};
use crate::refusal::Refusal;
use crate::spec::route::{CertificateSource, Host};
use crate::state::State;
use crate::state::ingress::orders::MAX_RETRY_AFTER;
use crate::state::ingress::settings::is_staging;
use crate::state::ingress::{
    Account, CaAction, IngressCommand, IngressRecord, IngressSettings, Issued, MAX_ROUTES, MAX_TEXT_BYTES,
    ManagedHost, OrderFailure, PutIngressSecret,
};
use crate::state::rules::Rules;
use crate::state::secret::Secret;
use crate::time::Timestamp;

/// The maximum number of managed hosts, including those whose route was removed.
const MAX_MANAGED_HOSTS: usize = 2 * MAX_ROUTES;
const TOO_LONG: Refusal =
    Refusal::Limit { resource: "bytes in a text of a certificate order", limit: MAX_TEXT_BYTES };

fn invalid(why: String) -> Refusal {
    Refusal::InvalidSetting { object: "ingress setting", why }
}

impl State {
    pub(super) fn change_ingress(&mut self, command: &IngressCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            IngressCommand::Configure(pairs) => self.configure_ingress(pairs, events),
            IngressCommand::StartOrder(host) => Ok(self.start_order(host)),
            IngressCommand::FailOrder { host, order, message, retry_at } => {
                self.fail_order(host, *order, message, *retry_at, events)
            }
            IngressCommand::SuggestRenewal { host, order, at } => Ok(self.suggest_renewal(host, *order, *at)),
            IngressCommand::Renew(host) => self.request_renewal(host),
            IngressCommand::RemoveObsolete => {
                let obsolete: Vec<Host> = self.obsolete_hosts(self.now).cloned().collect();
                obsolete.iter().for_each(|host| self.remove_managed_host(host));
                let copies = self.obsolete_copies(self.now);
                self.forget_copies(&copies);
                Ok(if obsolete.is_empty() && copies.is_empty() { Effect::NONE } else { Effect::CHANGED })
            }
            IngressCommand::Request(action) => self.request_of_ca(action),
            IngressCommand::FinishRequest { request, error } => {
                self.finish_ca_request(*request, error.as_deref(), events)
            }
            IngressCommand::RemoveAccount(thumbprint) => {
                if self.ingress.account.take_if(|account| account.thumbprint == *thumbprint).is_none() {
                    return Ok(Effect::NONE);
                }
                self.secrets.remove(&SecretName::of_acme_account());
                self.forget_unused_secret_keys();
                Ok(Effect::CHANGED)
            }
        }
    }

    fn change_host(&mut self, host: &Host, change: impl FnOnce(&mut ManagedHost)) -> Effect {
        let Some(known) = self.ingress.hosts.get(host) else { return Effect::NONE };
        let mut managed = ManagedHost::clone(known);
        change(&mut managed);
        if managed == **known {
            return Effect::NONE;
        }
        self.ingress.hosts.insert(host.clone(), Arc::new(managed));
        Effect::CHANGED
    }

    /// A suggestion ends the pause after an issuance, but not the backoff after a failure.
    fn suggest_renewal(&mut self, host: &Host, order: Revision, at: Timestamp) -> Effect {
        let may_end_pause = self.has_rules(Rules::V0_4);
        self.change_host(host, |managed| {
            if let Some(issued) = managed.certificate.as_mut().filter(|issued| issued.order == order) {
                issued.suggested_renewal = Some(at);
                if may_end_pause && managed.attempts == 0 && !managed.is_pause_firm {
                    managed.next_order = managed.next_order.min(at);
                }
            }
        })
    }

    fn remove_managed_host(&mut self, host: &Host) {
        self.ingress.hosts.remove(host);
        self.secrets.remove(&SecretName::of_certificate(host));
        self.forget_unused_secret_keys();
    }

    fn configure_ingress(&mut self, pairs: &[(String, String)], events: &mut Vec<Event>) -> Applied {
        let known = Arc::clone(&self.ingress.settings);
        let mut settings = IngressSettings::clone(&known);
        pairs.iter().try_for_each(|(key, value)| settings.set(key, value)).map_err(invalid)?;
        if settings == *known {
            return Ok(Effect::NONE);
        }
        let is_set_now = |key: &str| pairs.iter().any(|(set, _)| set == key);
        if let Some((key, _)) =
            settings.secrets().find(|(key, name)| is_set_now(key) && !self.secrets.contains_key(*name))
        {
            return Err(invalid(format!(
                "the secret that {key} names does not exist; run 'musterctl secret create NAME'"
            )));
        }
        // The backoff protects the limits of one CA. Other settings may correct the cause of a failure.
        let is_other_ca = settings.directory() != known.directory();
        let may_correct = settings.ca != known.ca
            || settings.email != known.email
            || settings.eab_key_id != known.eab_key_id
            || settings.dns_provider != known.dns_provider
            || settings.dns_domains != known.dns_domains
            || !settings.secrets().eq(known.secrets());
        // A renewal was requested from the previous CA, and must not replace a certificate with one of this CA.
        let ends_requests = is_other_ca && self.has_rules(Rules::V0_4);
        for host in self.ingress.hosts.clone().keys() {
            self.change_host(host, |managed| {
                managed.is_renewal_requested &= !ends_requests;
                if is_other_ca || (may_correct && managed.failure.is_some()) {
                    managed.next_order = Timestamp(0);
                    managed.attempts = 0;
                }
            });
        }
        // The addresses of sites follow the ingress nodes (I14).
        let moves = settings.require != known.require && self.has_rules(Rules::V0_4);
        self.ingress.settings = Arc::new(settings);
        let keys: std::collections::BTreeSet<&str> = pairs.iter().map(|(key, _)| key.as_str()).collect();
        let message = format!("ingress settings were changed: {}", Vec::from_iter(keys).join(", "));
        events.push(self.event(EventKind::IngressChanged, message));
        Ok(if moves { Effect::TOPOLOGY } else { Effect::CHANGED })
    }

    fn has_acme_route(&self, host: &Host) -> bool {
        self.routes().any(|route| route.host == host && *route.certificate == CertificateSource::Acme)
    }

    fn start_order(&mut self, host: &Host) -> Effect {
        if self.check_orders().is_err() || self.next_order(host) > self.now || !self.has_acme_route(host) {
            return Effect::NONE;
        }
        if !self.ingress.hosts.contains_key(host) {
            self.evict_unrouted_host();
            self.ingress.hosts.insert(host.clone(), Arc::default());
        }
        let attempts = self.ingress.hosts.get(host).map_or(0, |managed| managed.attempts).saturating_add(1);
        let order = self.revision;
        let next_order = self.now.plus(self.backoff_of(host, attempts));
        self.change_host(host, |managed| {
            managed.order = order;
            managed.attempts = attempts;
            managed.next_order = next_order;
        })
    }

    /// At the limit, removes the host without a route whose latest order is the oldest.
    fn evict_unrouted_host(&mut self) {
        if self.ingress.hosts.len() < MAX_MANAGED_HOSTS {
            return;
        }
        let routed = self.routed_hosts();
        let unused = self.ingress.hosts.iter().filter(|(host, _)| !routed.contains_key(host));
        if let Some(host) = unused.min_by_key(|(_, managed)| managed.order).map(|(host, _)| host.clone()) {
            self.remove_managed_host(&host);
        }
    }

    fn fail_order(
        &mut self,
        host: &Host,
        order: Revision,
        message: &str,
        retry_at: Option<Timestamp>,
        events: &mut Vec<Event>,
    ) -> Applied {
        if message.len() > MAX_TEXT_BYTES {
            return Err(TOO_LONG);
        }
        let running =
            self.ingress.hosts.get(host).filter(|managed| managed.order == order && managed.attempts > 0);
        let Some(pause) = running.map(|managed| self.backoff_of(host, managed.attempts)) else {
            return Ok(Effect::NONE);
        };
        let text = format!("the certificate order for {host} failed: {message}");
        events.push(
            self.event(EventKind::CertificateOrderFailed, text).with("host", host).with("error", message),
        );
        let now = self.now;
        Ok(self.change_host(host, |managed| {
            let demanded = retry_at.unwrap_or_default().min(now.plus(MAX_RETRY_AFTER));
            managed.next_order = now.plus(pause).max(demanded);
            managed.failure = Some(OrderFailure { time: now, message: message.to_owned() });
        }))
    }

    fn request_renewal(&mut self, host: &Host) -> Applied {
        let refuse = |why| Refusal::InvalidSetting { object: "certificate renewal", why };
        if !self.has_acme_route(host) {
            return Err(refuse(format!(
                "no route orders a certificate for {host}; see 'musterctl route list'"
            )));
        }
        self.check_orders().map_err(|why| refuse(why.to_string()))?;
        if self.has_rules(Rules::V0_4)
            && is_staging(self.ingress.settings.directory())
            && self.trusted_certificate(host).is_some_and(|issued| self.now < issued.not_after)
        {
            return Err(refuse(format!(
                "the staging CA would replace the valid certificate of {host} with one that no client trusts; change \
                 acme.directory first"
            )));
        }
        Ok(self.change_host(host, |managed| {
            managed.next_order = Timestamp(0);
            managed.is_renewal_requested = true;
        }))
    }

    pub(super) fn put_ingress_secret(&mut self, put: &PutIngressSecret, events: &mut Vec<Event>) -> Applied {
        if self.sealing_key().is_none_or(|key| key.id != put.key) {
            return Err(Refusal::StaleSecretKey);
        }
        let is_accepted = match &put.record {
            IngressRecord::Account(account) => self.accept_account(account)?,
            IngressRecord::Certificate(host, issued) => self.accept_certificate(host, issued, events)?,
        };
        if !is_accepted {
            return Ok(Effect::NONE);
        }
        let revision = self.revision;
        let now = self.now;
        let secret =
            Secret { revision, created: now, changed: now, key: put.key, sealed: put.sealed.clone() };
        self.secrets.insert(put.record.secret_name(), Arc::new(secret));
        self.forget_unused_secret_keys();
        Ok(Effect::CHANGED)
    }

    fn accept_account(&mut self, account: &Account) -> Result<bool, Refusal> {
        if account.thumbprint.len().max(account.email.as_ref().map_or(0, String::len)) > MAX_TEXT_BYTES {
            return Err(TOO_LONG);
        }
        // The thumbprint is written into the configuration of every ingress node.
        let is_base64url = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if account.thumbprint.is_empty() || !account.thumbprint.bytes().all(is_base64url) {
            return Err(invalid("the thumbprint of the ACME account is not base64url".to_owned()));
        }
        let has_other_key = self.ingress.account.as_ref().is_some_and(|known| {
            known.directory == account.directory
                && known.thumbprint != account.thumbprint
                && self.secrets.contains_key(&SecretName::of_acme_account())
        });
        let is_rotating = self.ingress.pending_request().is_some_and(|it| it.action == CaAction::RotateKey);
        if (has_other_key && !is_rotating) || account.directory != self.ingress.settings.directory() {
            return Ok(false);
        }
        self.ingress.account = Some(Arc::new(account.clone()));
        Ok(true)
    }

    fn accept_certificate(
        &mut self,
        host: &Host,
        issued: &Issued,
        events: &mut Vec<Event>,
    ) -> Result<bool, Refusal> {
        if issued.directory.len() > MAX_TEXT_BYTES {
            return Err(TOO_LONG);
        }
        let is_newer = self.ingress.hosts.get(host).is_some_and(|managed| {
            issued.order <= managed.order
                && managed.certificate.as_ref().is_none_or(|known| known.order < issued.order)
        });
        if !is_newer || issued.not_after <= self.now || issued.directory != self.ingress.settings.directory()
        {
            return Ok(false);
        }
        let next_order = self.now.plus(issued.pause());
        let may_end_pause = self.has_rules(Rules::V0_4);
        let was_due_in_pause = |old: &Issued| old.renewal() < old.not_before.plus(old.pause());
        self.change_host(host, |managed| {
            let is_pause_firm = may_end_pause && managed.certificate.as_ref().is_some_and(was_due_in_pause);
            let certificate = Some(issued.clone());
            let order = managed.order;
            *managed =
                ManagedHost { certificate, order, next_order, is_pause_firm, ..ManagedHost::default() };
        });
        let event = self.event(EventKind::CertificateOrdered, format!("a certificate for {host} was issued"));
        events.push(event.with("host", host).with("not_after_ms", issued.not_after.0));
        Ok(true)
    }
}
