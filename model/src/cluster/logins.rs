//! The admin tokens that logins have created (docs/design/operations.md#single-sign-on).
//!
//! A user logs in through single sign-on, which an `sso` object in the config sets up. The *label*
//! of the token identifies the user.
//!
//! The tokens are in a persistent map, so a log entry encodes only the tokens that it changes.

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use serde::{Deserialize, Serialize};

use super::AdminToken;
use crate::{Name, Revision};

/// The maximum number of tokens from logins.
const LOGINS_MAX: usize = 10_000;
/// The maximum number of such tokens with the same label and team.
const PER_LABEL_MAX: usize = 100;

/// An admin token from a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The token.
    pub token: AdminToken,
    /// The `sso` that has granted the token.
    pub sso: Name,
    /// The revision that had last changed this `sso`.
    pub sso_changed: Revision,
    /// Later logins have higher numbers. `Logins::add` sets it.
    pub number: u64,
}

/// The tokens from logins, by id. A clone is cheap, and so is its comparison with the original.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Logins(OrdMap<String, Arc<Login>>);

impl Logins {
    /// Returns the login whose token has this id.
    pub fn get(&self, id: &str) -> Option<&Login> {
        self.0.get(id).map(|login| &**login)
    }

    /// Returns the stored id, and the token.
    pub(super) fn token(&self, id: &str) -> Option<(&String, &AdminToken)> {
        self.0
            .get_key_value(id)
            .map(|(id, login)| (id, &login.token))
    }

    /// Returns all logins, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Login)> {
        self.0.iter().map(|(id, login)| (id, &**login))
    }

    /// Inserts a login from storage, and keeps its number.
    pub fn insert(&mut self, id: String, login: Login) {
        self.0.insert(id, Arc::new(login));
    }

    /// Deletes a login. Returns true if it existed.
    pub(super) fn remove(&mut self, id: &str) -> bool {
        self.0.remove(id).is_some()
    }

    /// Deletes the logins for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&Login) -> bool) {
        // `OrdMap` can't remove entries during an iteration.
        let removed_ids: Vec<String> = self
            .iter()
            .filter(|(_, login)| !keep(login))
            .map(|(id, _)| id.clone())
            .collect();
        for id in removed_ids {
            self.remove(&id);
        }
    }

    /// Adds a new login, and deletes the logins that have expired at `at_ms`. At a limit, the
    /// oldest token with the same label is deleted. So a user who logs in again and again loses
    /// only their own tokens. If the list is full, only the owner with the most logins loses one.
    pub(crate) fn add(&mut self, id: &str, login: &Login, at_ms: u64) {
        self.retain(|old| {
            old.token
                .expires_at_ms
                .is_none_or(|expiry_ms| at_ms < expiry_ms)
        });
        if let Some(evicted) = self.login_to_evict(&login.token) {
            self.remove(&evicted);
        }

        let numbered = Login {
            number: self.next_number(),
            ..login.clone()
        };
        self.insert(id.to_owned(), numbered);
    }

    /// Returns a number above the numbers of all logins.
    fn next_number(&self) -> u64 {
        let highest = self.iter().map(|(_, login)| login.number).max();
        highest.map_or(0, |number| number.saturating_add(1))
    }

    /// Returns the id of the login that must make room for a login with this token, if any.
    fn login_to_evict(&self, new: &AdminToken) -> Option<String> {
        let is_same_user = |token: &AdminToken| token.label == new.label && token.team == new.team;
        let same_user = self.iter().filter(|(_, login)| is_same_user(&login.token));
        if same_user.count() >= PER_LABEL_MAX {
            return self.oldest(is_same_user);
        }
        if self.0.len() < LOGINS_MAX {
            return None;
        }

        // A team's pipelines may be able to choose their labels, and so to fill the list.
        let team = self.team_with_most_logins();
        self.oldest(|token| token.team.as_ref() == team && is_same_user(token))
            .or_else(|| self.oldest(|token| token.team.as_ref() == team))
    }

    /// Returns the id of the oldest login whose token is a candidate.
    fn oldest(&self, is_candidate: impl Fn(&AdminToken) -> bool) -> Option<String> {
        self.iter()
            .filter(|(_, login)| is_candidate(&login.token))
            .min_by_key(|(_, login)| login.number)
            .map(|(id, _)| id.clone())
    }

    /// Returns the team that has the most logins, or `None` if the platform has more.
    fn team_with_most_logins(&self) -> Option<&Name> {
        let mut counts: BTreeMap<Option<&Name>, usize> = BTreeMap::new();
        for (_, login) in self.iter() {
            *counts.entry(login.token.team.as_ref()).or_default() += 1;
        }
        let (team, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        team
    }

    /// Returns the ids whose logins differ in `newer`, each with its new login, or `None` if
    /// deleted.
    pub fn changes<'l>(
        &'l self,
        newer: &'l Self,
    ) -> impl Iterator<Item = (&'l String, Option<&'l Login>)> {
        self.0.diff(&newer.0).map(|item| match item {
            DiffItem::Add(id, login)
            | DiffItem::Update {
                new: (id, login), ..
            } => (id, Some(&**login)),
            DiffItem::Remove(id, _) => (id, None),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Role;

    fn login(label: &str, number: u64) -> Login {
        let digest = String::new();
        let label = label.to_owned();
        let token = AdminToken {
            digest,
            role: Role::Viewer,
            upstream: None,
            team: None,
            label,
            expires_at_ms: Some(1_000),
        };
        Login {
            token,
            sso: Name::new("corp").unwrap(),
            sso_changed: Revision(1),
            number,
        }
    }

    fn deleted(before: &Logins, after: &Logins) -> Vec<String> {
        before
            .changes(after)
            .filter(|(_, login)| login.is_none())
            .map(|(id, _)| id.clone())
            .collect()
    }

    #[test]
    fn a_label_keeps_its_newest_tokens_until_they_expire() {
        let mut logins = Logins::default();
        logins.add("ana", &login("ana", 0), 0);
        // The ids are not in login order.
        for id in (0..=PER_LABEL_MAX).rev() {
            logins.add(&format!("{id:03}"), &login("eve", 0), 999);
        }
        assert_eq!(logins.iter().count(), PER_LABEL_MAX + 1);
        assert!(logins.get("ana").is_some() && logins.get("100").is_none());
        logins.add("late", &login("eve", 0), 1_000);
        assert_eq!(logins.iter().count(), 1);
    }

    #[test]
    fn a_label_has_its_own_limit_in_each_team() {
        let mut full = Logins::default();
        for number in 0..PER_LABEL_MAX as u64 {
            full.insert(format!("old{number}"), login("ana", number));
        }
        let mut in_team = login("ana", 0);
        in_team.token.team = Some(Name::new("pay").unwrap());

        let mut logins = full.clone();
        logins.add("pay", &in_team, 0);
        assert!(deleted(&full, &logins).is_empty());
        logins.add("new", &login("ana", 0), 0);
        assert_eq!(deleted(&full, &logins), ["old0"]);
    }

    #[test]
    fn a_team_that_fills_the_list_loses_only_its_own_logins() {
        let of_team = |label: &str, number: u64| {
            let mut login = login(label, number);
            login.token.team = Some(Name::new("pay").unwrap());
            login
        };
        let mut full = Logins::default();
        full.insert("ana".to_owned(), login("ana", 0));
        for number in 1..LOGINS_MAX as u64 {
            full.insert(format!("pay{number}"), of_team(&number.to_string(), number));
        }

        let mut logins = full.clone();
        logins.add("a", &of_team("eve", 0), 0);
        logins.add("b", &of_team("ana", 0), 0);
        logins.add("c", &login("ana", 0), 0);
        assert_eq!(deleted(&full, &logins), ["pay1", "pay2", "pay3"]);
    }

    #[test]
    fn in_a_full_list_repeated_logins_drop_only_one_token_of_others() {
        let mut full = Logins::default();
        for number in 0..LOGINS_MAX as u64 {
            full.insert(format!("old{number}"), login(&number.to_string(), number));
        }
        let mut logins = full.clone();
        for id in 0..5 {
            logins.add(&format!("new{id}"), &login("eve", 0), 0);
        }
        assert_eq!(deleted(&full, &logins), ["old0"]);
        assert!(logins.get("new4").is_some() && logins.iter().count() == LOGINS_MAX);
    }
}
