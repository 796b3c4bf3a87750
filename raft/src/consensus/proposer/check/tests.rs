//! Tests which jobs the leader admits, depending on their sender and on the members.

mod edits;

use std::{sync::Arc, time::Duration};

use journal::DataDir;
use model::{
    Change, Op, Outcome, Owner, Violation,
    check::NeedsAdmin,
    cluster::{AdminToken, ClusterMember, Login},
    event::Action,
    gate::{Intent, Losses},
    policy::NoPolicyTypes,
    rollout::Canaries,
    switch::{MaintenanceScope, MaintenanceSubject, SwitchChange},
};
use openraft::EntryPayload;
use tokio::{sync::oneshot, time::Instant};

use super::*;
use crate::{
    Storage,
    consensus::{Edit, proposer::Conditions, removal::Attendance},
    state::types::{Entry, log_id},
};

// The verdicts on a job besides its error.
const ADMITTED: &str = "<admitted>";
const RECORDED: &str = "<recorded>";
const RETRY: &str = "<retry>";
const UNCHECKED: &str = "<unchecked>";

/// Refuses the object `invalid`, and panics for `bug`. The object `new` needs level 4. The gate
/// refuses the upstream `open` beside earlier versions of the site `app`.
struct ByName;

fn has_object(change: &Change, object: &str) -> bool {
    change.ops.iter().any(|op| op.name().as_str() == object)
}

impl Admission for ByName {
    fn check(&self, config: &Config, change: &Change) -> Result<Config, Vec<Violation>> {
        assert!(!has_object(change, "bug"));
        if has_object(change, "invalid") {
            return Err(vec![Violation::new("", "does not compile")]);
        }
        Ok(config.with_ops(&change.ops))
    }

    fn gate(
        &self,
        _: &Config,
        after: &Config,
        _: &[Op],
        _: Owner<'_>,
        _: &Intent,
    ) -> Result<(), Losses> {
        let has_earlier = after.contents.earlier_of(&name("app")).next().is_some();
        if !has_earlier || !after.upstreams.contains_key(&name("open")) {
            return Ok(());
        }
        Err(Losses {
            violations: vec![Violation::new("sites.app", "opens earlier assets")],
            unprotect: vec!["keys".into()],
        })
    }

    fn authorize_operator(
        &self,
        before: &Config,
        after: &Config,
        ops: &[Op],
    ) -> Result<(), NeedsAdmin> {
        model::check::operator_edit(before, after, ops, &[], &NoPolicyTypes)
    }

    fn feature_level(&self, command: &Command) -> FeatureLevel {
        let level = match command {
            Command::Cluster(ClusterChange::RaiseFeatureLevel { level }) => *level,
            Command::Change(change) if has_object(change, "new") => 4,
            _ => 3,
        };
        FeatureLevel::from_number(level.into())
    }
}

/// Node 1 of the members 1 to 3, in a cluster at level 3.
struct Leader {
    state: State,
    levels: Levels,
    is_overtaken: bool,
    storage: Storage,
    _dir: tempfile::TempDir,
}

impl Leader {
    /// Returns a leader whose revision 1 has these objects.
    fn new(ops: &[Op]) -> Self {
        let cluster = Cluster {
            nodes: (1..=3).map(|id| (NodeId(id), member(id))).collect(),
            feature_level: FeatureLevel::base(),
            ..Cluster::default()
        };
        let mut state = State::default();
        state.cluster = Arc::new(cluster);
        state.config = state.config.with_ops(ops);

        let dir = tempfile::tempdir().unwrap();
        Self {
            state,
            levels: Levels::new(NodeId(1), 4),
            is_overtaken: false,
            storage: Storage::open(&DataDir::plain(dir.path())).unwrap(),
            _dir: dir,
        }
    }

    fn cluster(&mut self) -> &mut Cluster {
        Arc::make_mut(&mut self.state.cluster)
    }

    fn upgrade_all_members(&self) {
        for id in self.state.cluster.nodes.keys() {
            self.levels.set(*id, 4);
        }
    }

    fn check(&self, jobs: Vec<Job>) -> CheckedBatch {
        let state_machine = &self.storage.state_machine;
        state_machine.set_state(self.state.clone());
        check(
            jobs,
            self.is_overtaken,
            state_machine,
            &self.levels,
            &ByName,
        )
    }

    /// Checks the jobs as one batch, and applies all of them. Returns their requests.
    #[track_caller]
    fn commit(&mut self, jobs: Vec<Job>) -> Vec<Request> {
        let count = jobs.len();
        let batch = self.check(jobs);
        assert_eq!(batch.admitted.len(), count);

        let mut requests = Vec::new();
        for (_, request) in batch.admitted {
            let index = self.state.applied.map_or(1, |last| last.index + 1);
            let entry = Entry {
                log_id: log_id(1, index),
                payload: EntryPayload::Normal(request.clone()),
            };
            let response = self.state.apply(&entry, &mut Vec::new());
            assert!(!matches!(response, Response::Change(Outcome::Conflict(_))));
            requests.push(request);
        }
        assert_eq!(batch.revision, self.state.config.revision);
        requests
    }

    /// Checks the jobs as one batch. The verdict on each must contain its text. An error has the
    /// form `Code: message`.
    #[track_caller]
    fn assert_batch<const N: usize>(&self, cases: [(Job, &str); N]) {
        let mut jobs = Vec::new();
        let mut answers = Vec::new();
        for (job, expected) in cases {
            let (answer, receiver) = oneshot::channel();
            jobs.push(Job { answer, ..job });
            answers.push((receiver, expected));
        }

        let batch = self.check(jobs);
        for (job, _) in batch.admitted {
            job.reply(Ok(Response::None));
        }
        for (job, error) in batch.refused {
            job.reply(Err(ForwardError::Failed(error)));
        }
        for job in batch.unchecked {
            job.reply(Err(ForwardError::Busy));
        }

        for (index, (mut receiver, expected)) in answers.into_iter().enumerate() {
            let verdict = match receiver.try_recv().unwrap() {
                Ok(Response::None) => ADMITTED.to_owned(),
                Ok(_) => RECORDED.to_owned(),
                Err(ForwardError::Failed(error)) => format!("{:?}: {error}", error.code()),
                Err(ForwardError::NotReady) => RETRY.to_owned(),
                Err(_) => UNCHECKED.to_owned(),
            };
            assert!(
                verdict.contains(expected),
                "job {index}: {verdict:?} lacks {expected:?}"
            );
        }
    }

    #[track_caller]
    fn assert_alone(&self, job: impl Into<Job>, expected: &str) {
        self.assert_batch([(job.into(), expected)]);
    }
}

fn job(proposal: Proposal) -> Job {
    Job {
        proposal,
        conditions: Conditions::default(),
        config_at_arrival: Arc::default(),
        deadline: Instant::now(),
        claimed: Arc::default(),
        answer: oneshot::channel().0,
    }
}

impl From<Edit> for Job {
    fn from(edit: Edit) -> Self {
        job(Proposal::Edit(Box::new(edit)))
    }
}

impl From<Request> for Job {
    fn from(request: Request) -> Self {
        job(Proposal::Request(Box::new(request)))
    }
}

impl From<ClusterChange> for Job {
    fn from(change: ClusterChange) -> Self {
        request_by(&action(), change).into()
    }
}

impl From<Op> for Job {
    fn from(op: Op) -> Self {
        edit(op).into()
    }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn put(kind: Kind, object: &str, doc: &str) -> Op {
    Op::Put {
        kind,
        name: name(object),
        doc: doc.as_bytes().into(),
    }
}

fn delete(kind: Kind, object: &str) -> Op {
    Op::Delete {
        kind,
        name: name(object),
    }
}

fn upstream(object: &str) -> Op {
    put(Kind::Upstream, object, r#"{"targets":[]}"#)
}

fn sink(object: &str, upstream: &str, audit: bool) -> Op {
    let doc = format!(r#"{{"type":"syslog","upstream":"{upstream}","audit":{audit}}}"#);
    put(Kind::Sink, object, &doc)
}

fn action() -> Action {
    Action::of_cluster("PUT", String::new())
}

fn edit(op: Op) -> Edit {
    edit_by(&action(), op)
}

fn edit_by(action: &Action, op: Op) -> Edit {
    Edit {
        ops: vec![op],
        author: "ana".into(),
        action: Some(action.clone()),
        ..Edit::default()
    }
}

fn request_by(action: &Action, change: ClusterChange) -> Request {
    Request {
        action: Some(action.clone()),
        ..Request::new("ana", Command::Cluster(change))
    }
}

/// Returns the edit with a wait for its confirmation.
fn tentative(edit: Edit) -> Edit {
    Edit {
        confirm_within: Some(Duration::from_secs(60)),
        ..edit
    }
}

/// Returns the edit as the revert of this open change.
fn reverting(revision: u64, edit: Edit) -> Edit {
    Edit {
        reverts_unconfirmed: Some(Revision(revision)),
        ..edit
    }
}

fn member(id: u64) -> ClusterMember {
    ClusterMember {
        address: format!("10.0.0.{id}:7000"),
        ..ClusterMember::default()
    }
}

fn admit(node: ClusterMember) -> ClusterChange {
    ClusterChange::Admit {
        token_id: String::new(),
        token_digest: String::new(),
        node,
        feature_level: 3,
    }
}

fn remove(id: u64) -> ClusterChange {
    ClusterChange::Remove {
        node_id: NodeId(id),
    }
}

fn evict(id: u64) -> ClusterChange {
    ClusterChange::Evict {
        node_id: NodeId(id),
    }
}

fn token(team: Option<&str>) -> AdminToken {
    AdminToken {
        digest: String::new(),
        role: Role::Operator,
        upstream: None,
        team: team.map(name),
        label: String::new(),
        expires_at_ms: None,
    }
}

fn delete_token(id: &str) -> ClusterChange {
    ClusterChange::DeleteAdminToken { id: id.into() }
}

fn drain(upstream: &str) -> ClusterChange {
    ClusterChange::Drain {
        upstream: name(upstream),
        address: "10.0.0.1:80".into(),
    }
}

#[tokio::test]
async fn a_job_is_refused_once_its_token_or_the_sso_or_team_of_that_token_is_gone() {
    const DELETED: &str = "Unauthenticated: the admin token was deleted";
    let sso = |issuer: &str| {
        let doc = format!(r#"{{"issuer":"{issuer}","grants":[]}}"#);
        put(Kind::Sso, "corp", &doc)
    };
    let mut leader = Leader::new(&[sso("one"), put(Kind::Team, "pay", "{}")]);
    for (id, team) in [("ci", None), ("pay", Some("pay")), ("orphan", Some("gone"))] {
        leader.cluster().admin_tokens.insert(id.into(), token(team));
    }
    for (id, sso_changed) in [("login", 1), ("stale", 0)] {
        let login = Login {
            token: token(None),
            sso: name("corp"),
            sso_changed: Revision(sso_changed),
            number: 0,
        };
        leader.cluster().logins.insert(id.into(), login);
    }
    let with_token = |id: &str| Action {
        token_id: id.into(),
        ..action()
    };
    let record = |id: &str| Job::from(request_by(&with_token(id), ClusterChange::Record));

    for (id, expected) in [
        ("", ADMITTED),
        ("ci", ADMITTED),
        ("pay", ADMITTED),
        ("login", ADMITTED),
        ("unknown", DELETED),
        ("orphan", DELETED),
        ("stale", DELETED),
    ] {
        leader.assert_alone(record(id), expected);
        leader.assert_alone(edit_by(&with_token(id), upstream("a")), expected);
    }

    for (revocation, revoked, other) in [
        (Job::from(delete_token("ci")), "ci", "pay"),
        (delete_token("login").into(), "login", "ci"),
        (delete(Kind::Sso, "corp").into(), "login", "ci"),
        (sso("two").into(), "login", "ci"),
        (delete(Kind::Team, "pay").into(), "pay", "login"),
    ] {
        leader.assert_batch([
            (record(revoked), ADMITTED),
            (revocation, ADMITTED),
            (record(revoked), DELETED),
            (record(other), ADMITTED),
        ]);
    }
}

#[tokio::test]
async fn a_removed_node_may_only_repeat_a_removal() {
    const REMOVED: &str = "was removed in the meantime";
    let leader = Leader::new(&[]);
    let from = |caller: u64, job: Job| Job {
        conditions: Conditions::forwarded_by(NodeId(caller)),
        ..job
    };
    leader.assert_batch([
        (from(9, ClusterChange::Record.into()), REMOVED),
        (from(9, upstream("a").into()), REMOVED),
        (from(9, remove(2).into()), REMOVED),
        (from(9, remove(9).into()), ADMITTED),
        (from(2, upstream("a").into()), ADMITTED),
        (evict(2).into(), ADMITTED),
        (from(2, upstream("b").into()), REMOVED),
        (from(2, evict(3).into()), REMOVED),
        (from(3, upstream("b").into()), ADMITTED),
    ]);
}

#[tokio::test]
async fn only_an_admin_changes_where_the_audit_log_goes() {
    const DENIED: &str = "Denied: this needs the role admin";
    let leader = Leader::new(&[
        upstream("siem"),
        upstream("app"),
        sink("siem", "siem", true),
    ]);
    let with_role = |role| Action { role, ..action() };
    for (role, expected) in [
        (Some(Role::Viewer), DENIED),
        (Some(Role::Operator), DENIED),
        (Some(Role::Admin), ADMITTED),
        (None, ADMITTED),
    ] {
        let action = with_role(role);
        leader.assert_alone(edit_by(&action, delete(Kind::Sink, "siem")), expected);
        leader.assert_alone(edit_by(&action, sink("other", "app", true)), expected);
        leader.assert_alone(request_by(&action, drain("siem")), expected);
    }

    let operator = with_role(Some(Role::Operator));
    leader.assert_batch([
        (edit_by(&operator, upstream("a")).into(), ADMITTED),
        (request_by(&operator, drain("app")).into(), ADMITTED),
        (sink("other", "app", true).into(), ADMITTED),
        (request_by(&operator, drain("app")).into(), DENIED),
        (
            edit_by(&operator, delete(Kind::Sink, "other")).into(),
            DENIED,
        ),
    ]);
}

#[tokio::test]
async fn a_team_changes_only_its_own_objects_canaries_and_token() {
    const DENIED: &str = "Denied: team pay may not make this change";
    const OPENS_OR_ENDS: &str = "Denied: team pay can neither open nor end";
    let mut leader = Leader::new(&[put(Kind::Team, "pay", "{}")]);
    let tokens = &mut leader.cluster().admin_tokens;
    tokens.insert("own".into(), token(Some("pay")));
    let team = Action {
        role: Some(Role::Operator),
        team: Some(name("pay")),
        token_id: "own".into(),
        ..action()
    };
    let set_canary = |route: &str| {
        let route = name(route);
        let spec = serde_json::from_str(r#"{"upstream":"v2"}"#).unwrap();
        let progress = Box::new(Canaries::default().progress(&route, &spec));
        ClusterChange::SetCanary { route, progress }
    };
    let stop_maintenance = |team: Option<&str>| {
        let scope = MaintenanceScope {
            team: team.map(name),
            subject: MaintenanceSubject::Route(name("pay.cards")),
        };
        let change = SwitchChange::StopMaintenance { scope };
        ClusterChange::Switch { change }
    };

    let revision = Revision(1);
    for (change, expected) in [
        (ClusterChange::Record, ADMITTED),
        (ClusterChange::Purge { purges: Vec::new() }, ADMITTED),
        (set_canary("pay.cards"), ADMITTED),
        (set_canary("orders"), DENIED),
        (delete_token("own"), ADMITTED),
        (delete_token("other"), DENIED),
        (ClusterChange::Unfreeze, DENIED),
        (ClusterChange::Confirm { revision }, DENIED),
        (drain("pay.a"), DENIED),
        (stop_maintenance(Some("pay")), ADMITTED),
        (stop_maintenance(None), DENIED),
        (remove(2), DENIED),
    ] {
        leader.assert_alone(request_by(&team, change), expected);
    }

    let own = || edit_by(&team, upstream("pay.a"));
    leader.assert_batch([
        (edit_by(&team, upstream("a")).into(), "owns only the names"),
        (tentative(own()).into(), OPENS_OR_ENDS),
        (own().into(), ADMITTED),
        (tentative(edit(upstream("a"))).into(), ADMITTED),
        (reverting(3, own()).into(), OPENS_OR_ENDS),
        (own().into(), "Conflict: a change of the platform waits"),
    ]);
}

#[tokio::test]
async fn a_removal_leaves_a_member_that_may_vote() {
    const NO_VOTER: &str = "Conflict: no other member may vote";
    let mut leader = Leader::new(&[]);
    leader.assert_batch([
        (remove(1).into(), ADMITTED),
        (evict(2).into(), ADMITTED),
        (remove(3).into(), "Conflict: this is the last node"),
        (evict(3).into(), "Conflict: this is the last node"),
    ]);

    let third = leader.cluster().nodes.get_mut(&NodeId(3)).unwrap();
    third.voting.never_votes = true;
    leader.assert_batch([
        (remove(1).into(), ADMITTED),
        (remove(2).into(), NO_VOTER),
        (evict(2).into(), NO_VOTER),
        (remove(3).into(), ADMITTED),
    ]);
}

#[tokio::test]
async fn a_removal_is_retried_if_an_earlier_one_has_left_no_quorum_for_it() {
    let mut leader = Leader::new(&[]);
    leader.cluster().nodes.insert(NodeId(4), member(4));
    let while_4_is_silent = |change: ClusterChange| Job {
        conditions: Conditions {
            caller: None,
            attendance: Some(Attendance::new(&[1, 2, 3, 4], &[1, 2, 3])),
        },
        ..Job::from(change)
    };
    leader.assert_batch([
        (while_4_is_silent(remove(2)), ADMITTED),
        (while_4_is_silent(remove(3)), RETRY),
        (while_4_is_silent(evict(3)), RETRY),
        (while_4_is_silent(remove(4)), ADMITTED),
    ]);
}

#[tokio::test]
async fn no_address_belongs_to_both_a_member_and_a_floating_ip() {
    const FLOATS: &str = "Invalid: 10.0.0.9 is the floating IP";
    let floating = |id: u64| {
        put(
            Kind::FloatingIp,
            "vip",
            &format!(r#"{{"ip":"10.0.0.{id}"}}"#),
        )
    };
    let update = |id: u64| ClusterChange::Update {
        node_id: NodeId(2),
        node: member(id),
    };
    let leader = Leader::new(&[]);
    leader.assert_batch([
        (floating(2).into(), "is the address of node"),
        (floating(9).into(), ADMITTED),
        (admit(member(9)).into(), FLOATS),
        (update(9).into(), FLOATS),
        (admit(member(8)).into(), ADMITTED),
        (update(7).into(), ADMITTED),
        // A member must not block the revert of an open change.
        (tentative(edit(floating(6))).into(), ADMITTED),
        (reverting(2, edit(floating(2))).into(), ADMITTED),
    ]);
}

#[tokio::test]
async fn a_new_feature_level_waits_for_all_members_and_for_a_node_that_joins() {
    const TOO_OLD: &str = "Unavailable: this change needs version 0.5.0";
    let raise = || ClusterChange::RaiseFeatureLevel { level: 4 };
    let mut leader = Leader::new(&[]);
    leader.assert_alone(raise(), TOO_OLD);
    leader.assert_alone(upstream("new"), TOO_OLD);

    leader.upgrade_all_members();
    leader.assert_batch([
        (ClusterChange::Record.into(), ADMITTED),
        (raise().into(), ADMITTED),
        (admit(member(4)).into(), ADMITTED),
        (raise().into(), RETRY),
        (upstream("new").into(), RETRY),
        (upstream("a").into(), ADMITTED),
    ]);

    let jobs = vec![upstream("a").into(), upstream("new").into(), raise().into()];
    let requests = leader.commit(jobs);
    let levels = requests.iter().map(|request| request.feature_level.level);
    assert_eq!(levels.collect::<Vec<_>>(), [3, 4, 4]);
}

#[tokio::test]
async fn an_idempotency_key_answers_only_the_same_job() {
    const REUSED: &str = "Conflict: this idempotency key was already used";
    let keyed_edit = |key: &str, op| {
        Job::from(Edit {
            idempotency_key: Some(key.into()),
            ..edit(op)
        })
    };
    let keyed_request = |key: &str, change| {
        Job::from(Request {
            idempotency_key: Some(key.into()),
            ..request_by(&action(), change)
        })
    };
    let mut leader = Leader::new(&[]);
    leader.commit(vec![
        keyed_edit("edit", upstream("a")),
        keyed_request("request", drain("a")),
    ]);
    leader.assert_batch([
        (keyed_edit("edit", upstream("a")), RECORDED),
        (keyed_edit("edit", upstream("b")), REUSED),
        (keyed_edit("other", upstream("a")), ADMITTED),
        (keyed_request("request", drain("a")), RECORDED),
        (keyed_request("request", drain("b")), REUSED),
        (keyed_request("edit", drain("a")), REUSED),
    ]);
}

#[test]
fn only_plain_revocations_overtake_other_jobs() {
    let revocation = || edit(delete(Kind::Key, "k"));
    let delete_join_token = ClusterChange::DeleteJoinToken { id: "j".into() };
    let cases: [(Job, bool); 9] = [
        (revocation().into(), true),
        (tentative(revocation()).into(), false),
        (reverting(1, revocation()).into(), false),
        (upstream("a").into(), false),
        (delete_token("t").into(), true),
        (delete_join_token.into(), true),
        (remove(2).into(), true),
        (evict(2).into(), false),
        (ClusterChange::Unfreeze.into(), false),
    ];
    for (index, (job, expected)) in cases.into_iter().enumerate() {
        let is_quick = job.proposal.is_quick_revocation(&Config::default());
        assert_eq!(is_quick, expected, "job {index}");
    }
}
