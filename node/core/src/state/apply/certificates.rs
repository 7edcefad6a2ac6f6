//! Applies commands for CAs and for the certificates of nodes and users.

use std::sync::Arc;
use std::time::Duration;

use super::{Applied, Effect};
use crate::command::{CertificateHolder, NewAuthority, NewCertificate, UserRole};
use crate::event::{Event, EventKind};
use crate::id::{CertificateId, NodeId, UserName};
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::bearer::BearerKind;
use crate::state::rules::Rules;
use crate::state::trust::{Authority, Certificates, User};
use crate::time::Timestamp;

/// The lifetime of a node's certificate. It is renewed after half of that time.
pub const NODE_CERTIFICATE_LIFE: Duration = Duration::from_secs(30 * 24 * 3600);
/// The maximum lifetime of a user's certificate.
pub const LONGEST_USER_LIFE: Duration = Duration::from_secs(366 * 24 * 3600);
/// The maximum number of users in a cluster.
pub const MAX_USERS: usize = 1000;
/// The signing CA, and the one that it replaces.
const MAX_AUTHORITIES: usize = 2;
/// The certificate of a CA has a few hundred bytes.
const MAX_AUTHORITY_BYTES: usize = 4096;

impl State {
    pub(super) fn add_authority(&mut self, new: &NewAuthority, events: &mut Vec<Event>) -> Applied {
        if self.authorities.len() >= MAX_AUTHORITIES {
            return Err(Refusal::RotationUnderWay);
        }
        let introduction = new.introduction.as_ref().map_or(0, |i| i.len());
        if new.certificate.len().max(introduction).max(new.key.0.len()) > MAX_AUTHORITY_BYTES {
            return Err(Refusal::Limit {
                resource: "bytes of a CA's certificate",
                limit: MAX_AUTHORITY_BYTES,
            });
        }
        let message = if self.authorities.is_empty() {
            "the cluster CA was created"
        } else {
            "a new CA now signs certificates; the old one is still trusted"
        };
        let authority = Authority {
            id: self.here(),
            since: self.now,
            certificate: Arc::clone(&new.certificate),
            introduction: new.introduction.clone(),
            key: new.key.clone(),
        };
        self.authorities.push(Arc::new(authority));
        events.push(self.event(EventKind::AuthorityAdded, message.to_owned()));
        Ok(Effect::CHANGED)
    }

    pub(super) fn retire_authority(&mut self, forced: bool, events: &mut Vec<Event>) -> Applied {
        if self.authorities.len() < MAX_AUTHORITIES {
            return Err(Refusal::NoRotation);
        }
        let holders = self.holders_of_old_certificates();
        if !forced && !holders.is_empty() {
            return Err(Refusal::OldCertificates { holders: holders.join(", ") });
        }
        self.authorities.remove(0);
        // A thief of the old key could have created any of them. A routine rotation spares the tokens of programs.
        let tokens = std::mem::take(&mut self.bearers).into_iter();
        self.bearers = tokens.filter(|(_, token)| !forced && token.grant.kind == BearerKind::Api).collect();
        let left = if holders.is_empty() {
            String::new()
        } else {
            format!("; now without a valid certificate: {}", holders.join(", "))
        };
        events
            .push(self.event(EventKind::AuthorityRetired, format!("the old CA is no longer trusted{left}")));
        Ok(Effect::CHANGED)
    }

    pub(super) fn issue_certificate(&mut self, new: &NewCertificate, events: &mut Vec<Event>) -> Applied {
        match new {
            NewCertificate::Node { node, token_hash } => {
                self.issue_to_node(*node, token_hash.as_ref(), events)
            }
            NewCertificate::User { name, role, life } => {
                let life = (*life).min(LONGEST_USER_LIFE);
                let ends = self.now.plus(life);
                let known = self.users.get(name).cloned();
                if known.is_none() && self.users.len() >= MAX_USERS {
                    return Err(Refusal::Limit { resource: "users", limit: MAX_USERS });
                }
                let here = self.here();
                let certificates = match &known {
                    // A certificate contains its role, so a change of role revokes the earlier ones.
                    Some(user) if user.role == *role => {
                        Certificates { newest: here, ends, oldest: user.certificates.oldest }
                    }
                    Some(_) | None => Certificates::first(here, ends),
                };
                let created = known.as_ref().map_or(self.now, |user| user.created);
                let user = User { name: name.clone(), role: *role, created, certificates };
                self.users.insert(name.clone(), user);
                let message = format!("user {name} was issued a certificate with role {}", role.as_str());
                events.push(self.event(EventKind::CertificateIssued, message));
                Ok(Effect::CHANGED)
            }
        }
    }

    fn issue_to_node(
        &mut self,
        node: NodeId,
        token_hash: Option<&[u8; 32]>,
        events: &mut Vec<Event>,
    ) -> Applied {
        self.existing_node(node)?;
        if let Some(hash) = token_hash {
            let token = self.usable_token(hash)?.id.clone();
            self.use_token(&token);
        }
        let here = self.here();
        let ends = self.end_of_node_certificate();
        // While all clocks are behind, a renewal must not produce a certificate that has expired when they return.
        let never_shortens = self.has_rules(Rules::Recovered);
        self.edit_node(node, |node| {
            node.certificates.newest = here;
            node.certificates.ends = if never_shortens { ends.max(node.certificates.ends) } else { ends };
        });
        let message = format!("node {} has a new certificate", self.name_of(node));
        events.push(self.node_event(EventKind::CertificateIssued, node, message));
        Ok(Effect::CHANGED)
    }

    pub(super) fn revoke_certificates(
        &mut self,
        holder: &CertificateHolder,
        events: &mut Vec<Event>,
    ) -> Applied {
        let here = self.here();
        match holder {
            CertificateHolder::Node(id) => {
                self.existing_node(*id)?;
                self.edit_node(*id, |node| node.certificates.oldest = here);
                let message = format!("the certificates of node {} were revoked", self.name_of(*id));
                events.push(self.node_event(EventKind::CertificatesRevoked, *id, message));
            }
            CertificateHolder::User(name) => {
                let user = self.users.get_mut(name).ok_or_else(|| Refusal::NoSuchUser(name.clone()))?;
                user.certificates.oldest = here;
                let message = format!("the certificates of user {name} were revoked");
                events.push(self.event(EventKind::CertificatesRevoked, message));
            }
        }
        Ok(Effect::CHANGED)
    }

    pub(super) fn put_user(&mut self, name: &UserName, role: UserRole, events: &mut Vec<Event>) -> Applied {
        let (created, verb) = match self.users.get(name) {
            Some(user) if user.role == role => return Ok(Effect::NONE),
            Some(user) => (user.created, "lost all certificates and tokens, and now has"),
            None if self.users.len() >= MAX_USERS => {
                return Err(Refusal::Limit { resource: "users", limit: MAX_USERS });
            }
            None => (self.now, "was created with"),
        };
        // All earlier credentials for this name have lower IDs, and are invalid.
        let certificates = Certificates::first(self.here(), Timestamp(0));
        self.users.insert(name.clone(), User { name: name.clone(), role, created, certificates });
        let message = format!("user {name} {verb} the role {}", role.as_str());
        events.push(self.event(EventKind::UserChanged, message));
        Ok(Effect::CHANGED)
    }

    pub(super) fn remove_user(&mut self, name: &UserName, events: &mut Vec<Event>) -> Applied {
        self.users.remove(name).ok_or_else(|| Refusal::NoSuchUser(name.clone()))?;
        events.push(self.event(EventKind::UserRemoved, format!("user {name} was removed")));
        Ok(Effect::CHANGED)
    }

    /// The id of a certificate that this entry issues.
    fn here(&self) -> CertificateId {
        CertificateId(self.revision.0)
    }

    pub(super) fn end_of_node_certificate(&self) -> Timestamp {
        self.now.plus(NODE_CERTIFICATE_LIFE)
    }
}
