//! Commands that create, redeem and revoke bearer tokens.

use std::sync::Arc;

use super::certificates::MAX_USERS;
use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::{CertificateId, ServiceName};
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::bearer::{
    BearerCommand, BearerGrant, BearerKind, BearerOwner, BearerToken, MAX_BEARER_TEXT_BYTES,
    MAX_BEARER_TOKENS, MAX_LOGINS_PER_OWNER, bearer_id,
};
use crate::state::trust::{Certificates, User};
use crate::time::Timestamp;

fn invalid(why: impl Into<String>) -> Refusal {
    Refusal::InvalidSetting { object: "token", why: why.into() }
}

impl State {
    pub(super) fn change_bearers(&mut self, command: &BearerCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            BearerCommand::Create { grant, create_user } => self.create_bearer(grant, *create_user, events),
            BearerCommand::Redeem { code, login } => self.redeem_login_code(code, login),
            BearerCommand::Revoke(id) => {
                let token = self.bearers.remove(id).ok_or_else(|| Refusal::NoSuchBearerToken(id.clone()))?;
                if token.grant.kind == BearerKind::Api {
                    events.push(self.bearer_event(EventKind::ApiTokenRevoked, &token.grant, "revoked"));
                }
                Ok(Effect::CHANGED)
            }
        }
    }

    fn create_bearer(&mut self, grant: &BearerGrant, create_user: bool, events: &mut Vec<Event>) -> Applied {
        if grant.description.len().max(grant.owner.name().len()) > MAX_BEARER_TEXT_BYTES {
            let resource = "bytes in the name or description of a token";
            return Err(Refusal::Limit { resource, limit: MAX_BEARER_TEXT_BYTES });
        }
        if grant.not_after <= self.now {
            return Err(invalid("it would have expired already"));
        }
        self.check_scope(grant)?;
        self.check_unused(&grant.hash)?;
        let new_user = self.owner_to_create(grant, create_user)?;
        let obsolete = self.bearers_to_drop_for(grant)?;
        obsolete.iter().for_each(|id| drop(self.bearers.remove(id)));
        self.users.extend(new_user.map(|user| (user.name.clone(), user)));
        self.insert_bearer(grant.clone());
        if grant.kind == BearerKind::Api {
            events.push(self.bearer_event(EventKind::ApiTokenCreated, grant, "created"));
        }
        Ok(Effect::CHANGED)
    }

    fn check_scope(&self, grant: &BearerGrant) -> Result<(), Refusal> {
        let Some(scope) = &grant.scope else { return Ok(()) };
        if grant.kind != BearerKind::Api || grant.role != scope.role() {
            return Err(invalid("only an API token can have a scope, and its actions determine its role"));
        }
        scope.validate().map_err(invalid)?;
        scope.services.iter().try_for_each(|name| self.existing_service(name).map(drop))
    }

    /// Removes a service from the scopes of all tokens, because its name may be given to the service of another owner.
    pub(super) fn remove_from_scopes(&mut self, name: &ServiceName) {
        let has_it =
            |token: &BearerToken| token.grant.scope.as_ref().is_some_and(|it| it.services.contains(name));
        let ids: Vec<String> =
            self.bearers.iter().filter(|(_, token)| has_it(token)).map(|(id, _)| id.clone()).collect();
        for id in ids {
            if let Some(scope) =
                self.bearers.get_mut(&id).and_then(|token| Arc::make_mut(token).grant.scope.as_mut())
            {
                Arc::make_mut(scope).services.remove(name);
            }
        }
    }

    /// Checks the owner of a new token, and returns the user to create for it, if any.
    fn owner_to_create(&self, grant: &BearerGrant, create_user: bool) -> Result<Option<User>, Refusal> {
        let name = match &grant.owner {
            BearerOwner::User(name) => name,
            BearerOwner::External(_) if grant.kind == BearerKind::Api => {
                return Err(invalid("an API token must belong to a user"));
            }
            BearerOwner::External(_) => return Ok(None),
        };
        match self.users.get(name) {
            Some(user) if user.role < grant.role => Err(invalid(format!(
                "user {name} has the role {}, so its token cannot have the role {}",
                user.role.as_str(),
                grant.role.as_str()
            ))),
            Some(_) => Ok(None),
            None if !create_user => Err(Refusal::NoSuchUser(name.clone())),
            None if self.users.len() >= MAX_USERS => {
                Err(Refusal::Limit { resource: "users", limit: MAX_USERS })
            }
            None => {
                // Credentials of an earlier user of this name have lower IDs, and stay invalid.
                let certificates = Certificates::first(CertificateId(self.revision.0), Timestamp(0));
                Ok(Some(User { name: name.clone(), role: grant.role, created: self.now, certificates }))
            }
        }
    }

    /// Returns the IDs of the invalid tokens and of the owner's surplus logins, or refuses a token beyond the limit.
    fn bearers_to_drop_for(&self, grant: &BearerGrant) -> Result<Vec<String>, Refusal> {
        let is_login = |grant: &BearerGrant| grant.kind != BearerKind::Api;
        let (valid, mut obsolete): (Vec<_>, Vec<_>) =
            self.bearers.iter().partition(|(_, token)| self.check_bearer(token, self.now).is_ok());
        let alike = || valid.iter().copied().filter(|(_, token)| is_login(&token.grant) == is_login(grant));
        let mut own: Vec<_> =
            alike().filter(|(_, token)| is_login(grant) && token.grant.owner == grant.owner).collect();
        own.sort_by_key(|(_, token)| token.issued);
        own.truncate((own.len() + 1).saturating_sub(MAX_LOGINS_PER_OWNER));
        if alike().count() - own.len() >= MAX_BEARER_TOKENS {
            let resource = if is_login(grant) { "logins" } else { "API tokens" };
            return Err(Refusal::Limit { resource, limit: MAX_BEARER_TOKENS });
        }
        obsolete.append(&mut own);
        Ok(obsolete.into_iter().map(|(id, _)| id.clone()).collect())
    }

    fn redeem_login_code(&mut self, code: &[u8; 32], login: &[u8; 32]) -> Applied {
        let is_usable = |token: &&BearerToken| {
            token.grant.kind == BearerKind::LoginCode && self.check_bearer(token, self.now).is_ok()
        };
        let token = self.bearer_with_hash(code).filter(is_usable).ok_or(Refusal::InvalidLoginCode)?;
        let grant = BearerGrant { hash: *login, kind: BearerKind::Login, ..token.grant.clone() };
        self.check_unused(login)?;
        self.bearers.remove(&bearer_id(code));
        self.insert_bearer(grant);
        Ok(Effect::CHANGED)
    }

    fn check_unused(&self, hash: &[u8; 32]) -> Result<(), Refusal> {
        if self.bearers.contains_key(&bearer_id(hash)) { Err(invalid("its ID is in use")) } else { Ok(()) }
    }

    fn insert_bearer(&mut self, grant: BearerGrant) {
        let id = bearer_id(&grant.hash);
        self.bearers.insert(id, Arc::new(BearerToken { grant, issued: self.revision, created: self.now }));
    }

    fn bearer_event(&self, kind: EventKind, grant: &BearerGrant, verb: &str) -> Event {
        let id = bearer_id(&grant.hash);
        let user = grant.owner.name();
        self.event(kind, format!("API token {id} of user {user} was {verb}"))
            .with("token", id)
            .with("user", user)
    }
}
