//! Tests of how the contents follow revisions, and of files in documents.

use super::*;
use crate::{Owner, Revision, document::Document};

fn commit(config: &mut Config, op: Op, at_s: u64) {
    undo(config, 0..0, op, at_s);
}

/// Applies an operation that undoes these revisions at this second, and asserts that all changed
/// records are reported.
fn undo(config: &mut Config, revisions: Range<u64>, op: Op, at_s: u64) {
    let undone = Revision(revisions.start)..Revision(revisions.end);
    let at = Timestamp::from_secs(at_s);
    let ops = [op];
    let mut after = config.with_ops(&ops);
    let mut contents = after.contents.clone();
    let touched = contents.follow(&ops, [&*config, &after], &undone, at);

    let mut loaded = Contents::default();
    for key in contents.record_keys() {
        loaded
            .load(key.clone(), &contents.record(&key).unwrap())
            .unwrap();
    }
    assert_eq!(loaded, contents);
    for key in config.contents.record_keys().chain(contents.record_keys()) {
        let is_unchanged = config.contents.record(&key) == contents.record(&key);
        assert!(is_unchanged || touched.contains(&key), "{key:?}");
    }

    after.contents = contents;
    *config = after;
}

fn release(digest: Digest, keep: &str) -> Op {
    put(
        Kind::Site,
        "app",
        &json!({"digest": digest, "assets": "/assets", "keep": keep}),
    )
}

/// Returns a config with two versions. The second has replaced the first in revision 2, at
/// second 100.
fn released(keep: &str) -> (Config, [Digest; 2]) {
    let mut config = Config::default();
    let [first, second] =
        ["assets/1.js", "assets/2.js"].map(|path| assume(&mut config, &PLATFORM, &[(path, "")]));
    commit(&mut config, release(first, keep), 1);
    commit(&mut config, release(second, keep), 100);
    (config, [first, second])
}

/// Returns the earlier versions of the site, each with the second at which it expires.
fn earlier(config: &Config) -> Vec<(Digest, u64)> {
    let site = name("app");
    let versions = config.contents.earlier_of(&site);
    Vec::from_iter(versions.map(|(digest, version)| (digest, version.until_ms / 1_000)))
}

#[test]
fn a_replaced_version_stays_in_use_for_keep() {
    let (config, [first, second]) = released("30s");
    assert_eq!(earlier(&config), [(first, 130)]);

    let in_use = |at_s| config.versions_in_use(&PLATFORM, Timestamp::from_secs(at_s));
    assert_eq!(in_use(129), BTreeSet::from([first, second]));
    assert_eq!(in_use(130), BTreeSet::from([second]));
    assert!(
        config
            .versions_in_use(&team("pay"), Timestamp::EPOCH)
            .is_empty()
    );

    let mut versions = config.contents.versions_of(&PLATFORM);
    assert!(versions.any(|version| version == (first, Timestamp::from_secs(100))));
}

#[test]
fn a_new_keep_applies_to_earlier_versions_that_have_not_expired() {
    for (keep, at_s, until_s) in [
        ("50s", 129, Some(150)),
        ("50s", 130, None),
        ("20s", 110, Some(120)),
        ("10s", 110, None),
        ("0s", 100, None),
        // The clock of a new leader can be behind.
        ("0s", 99, None),
    ] {
        let (mut config, [first, second]) = released("30s");
        commit(&mut config, release(second, keep), at_s);
        let expected = Vec::from_iter(until_s.map(|until_s| (first, until_s)));
        assert_eq!(earlier(&config), expected, "{keep} at {at_s}");
    }
    assert!(earlier(&released("0s").0).is_empty());
}

#[test]
fn a_revert_keeps_the_assets_of_the_reverted_version() {
    let (mut config, [first, second]) = released("30s");
    commit(&mut config, release(first, "30s"), 110);
    assert_eq!(earlier(&config), [(second, 140)]);
}

#[test]
fn a_deleted_site_serves_no_earlier_version_but_can_be_restored() {
    let (mut config, [_, second]) = released("30s");
    commit(&mut config, delete(Kind::Site, "app"), 110);
    assert!(earlier(&config).is_empty());
    assert!(!config.lacks_files_of(&release(second, "30s")));
}

/// Returns the ways to withdraw the first version of [`released`] by second 120.
fn withdrawals(second: Digest) -> [Op; 3] {
    [
        delete(Kind::Site, "app"),
        release(second, "0s"),
        release(second, "15s"),
    ]
}

fn count_withdrawn(config: &Config) -> usize {
    config.contents.withdrawn.len()
}

#[test]
fn only_its_revert_restores_what_a_revision_has_withdrawn() {
    let (released, [first, second]) = released("30s");
    for withdrawal in withdrawals(second) {
        let mut withdrawn = released.clone();
        commit(&mut withdrawn, withdrawal, 110);
        let in_use = withdrawn.versions_in_use(&PLATFORM, Timestamp::from_secs(120));
        assert!(!in_use.contains(&first));

        for (undone, at_s, expected) in [
            (3..4, 120, vec![(first, 130)]),
            (3..4, 130, Vec::new()),
            (0..0, 120, Vec::new()),
        ] {
            let mut config = withdrawn.clone();
            undo(&mut config, undone, release(second, "30s"), at_s);
            assert_eq!(earlier(&config), expected, "at {at_s}");
        }
    }
}

#[test]
fn a_revert_keeps_a_later_withdrawal_and_a_rollback_undoes_both() {
    let (mut withdrawn, [first, second]) = released("30s");
    commit(&mut withdrawn, release(second, "15s"), 101);
    commit(&mut withdrawn, release(second, "0s"), 102);
    commit(&mut withdrawn, release(second, "15s"), 120);
    for (undone, expected) in [(3..4, Vec::new()), (3..6, vec![(first, 130)])] {
        let mut config = withdrawn.clone();
        undo(&mut config, undone, release(second, "30s"), 121);
        assert_eq!(earlier(&config), expected);
    }
}

#[test]
fn a_rollback_restores_no_version_that_was_released_after_its_revision() {
    let (mut config, [first, second]) = released("30s");
    let [leaked, fixed] =
        ["assets/3.js", "assets/4.js"].map(|path| assume(&mut config, &PLATFORM, &[(path, "")]));
    commit(&mut config, release(leaked, "30s"), 101);
    commit(&mut config, release(fixed, "30s"), 102);
    commit(&mut config, release(fixed, "0s"), 103);
    undo(&mut config, 3..6, release(second, "30s"), 104);
    assert_eq!(
        BTreeSet::from_iter(earlier(&config)),
        BTreeSet::from([(first, 130), (fixed, 134)])
    );
}

#[test]
fn a_withdrawn_version_is_forgotten_when_it_expires_or_is_dropped() {
    let (mut config, [first, second]) = released("30s");
    commit(&mut config, release(second, "0s"), 110);
    assert_eq!(count_withdrawn(&config), 1);

    let mut expired = config.clone();
    commit(&mut expired, release(second, "1s"), 130);
    assert_eq!(count_withdrawn(&expired), 0);

    let change = ContentsChange::Drop {
        uploads: Vec::new(),
        versions: vec![first],
    };
    let entry = (1, Timestamp::from_secs(111));
    let contents = &mut config.contents;
    let touched = contents.apply(&PLATFORM, &change, BTreeSet::new, entry);
    let key = RecordKey::Withdrawn(PLATFORM, name("app"), first);
    assert!(touched.unwrap().contains(&key));
    undo(&mut config, 3..4, release(second, "30s"), 120);
    assert!(earlier(&config).is_empty());
}

#[test]
fn a_deleted_team_loses_its_withdrawn_versions() {
    let mut config = Config::default();
    commit(&mut config, put(Kind::Team, "pay", &json!({"owns": []})), 1);
    for path in ["assets/1.js", "assets/2.js"] {
        let digest = assume(&mut config, &team("pay"), &[(path, "")]);
        let spec = json!({"digest": digest, "assets": "/assets"});
        commit(&mut config, put(Kind::Site, "pay.app", &spec), 2);
    }
    commit(&mut config, delete(Kind::Site, "pay.app"), 3);
    assert_eq!(count_withdrawn(&config), 1);
    commit(&mut config, delete(Kind::Team, "pay"), 4);
    assert_eq!(count_withdrawn(&config), 0);
}

#[test]
fn a_deleted_team_loses_its_files() {
    let mut config = Config::default();
    let create = put(Kind::Team, "pay", &json!({"owns": []}));
    commit(&mut config, create.clone(), 1);
    assume(&mut config, &PLATFORM, &[("a", "")]);
    let digest = assume(&mut config, &team("pay"), &[("a", "")]);
    let begin = ContentsChange::Begin {
        digest: Digest::MIN,
        bytes: 0,
        room_bytes: 0,
    };
    let entry = (1, Timestamp::EPOCH);
    config
        .contents
        .apply(&team("pay"), &begin, BTreeSet::new, entry)
        .unwrap();

    commit(&mut config, create, 2);
    assert!(config.contents.has(&team("pay"), digest));
    commit(&mut config, delete(Kind::Team, "pay"), 3);
    assert_eq!(config.contents.holders(), BTreeSet::from([PLATFORM]));
}

fn with_each_kind() -> Config {
    let spec = json!({"digest": Digest::MAX});
    Config::default()
        .with_ops(&[Kind::Schema, Kind::RuleSet, Kind::Site].map(|kind| put(kind, "a", &spec)))
}

#[test]
fn prune_deletes_only_the_kinds_for_which_the_document_has_a_key() {
    let config = with_each_kind();
    let pruned = |text: &str| {
        Document::read(text)
            .unwrap()
            .prune(&config, Owner::Platform, &[])
    };
    assert!(pruned("version: 1").is_empty());
    for kind in [Kind::Schema, Kind::RuleSet, Kind::Site] {
        let text = format!("version: 1\n{}: {{}}", kind.plural());
        assert_eq!(pruned(&text), [delete(kind, "a")]);
    }
}

#[test]
fn applying_an_export_changes_nothing() {
    let packed = json!(PolicyFiles::pack(&texts("a", "text")).unwrap());
    let old_form = Config::default().with_ops(&[put(Kind::Schema, "a", &packed)]);
    assert_eq!(
        Document::export(&old_form, Owner::Platform),
        json!({"version": 1})
    );

    for (config, count) in [(old_form, 0), (with_each_kind(), 3)] {
        let exported = Document::export(&config, Owner::Platform).to_string();
        let document = Document::read(&exported).unwrap();
        assert_eq!(document.objects.len(), count);
        assert!(document.change(&config).ops.is_empty());
        assert!(document.prune(&config, Owner::Platform, &[]).is_empty());
    }
}

#[test]
fn a_document_cannot_have_the_packed_form() {
    let violations = Document::read("version: 1\nschemas: {a: {packed: AAAA}}").unwrap_err();
    assert_eq!(violations[0].path, "schemas.a.packed");
}
