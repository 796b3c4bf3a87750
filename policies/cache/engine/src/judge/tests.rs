use std::time::Duration;

use base::clock::Timestamp;
use http::HeaderValue;

use super::*;

const TIMES: Times = Times {
    requested_at: Timestamp::from_millis(784_111_777_000),
    received_at: Timestamp::from_millis(784_111_777_000),
};
const NOW: (&str, &str) = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
const NEXT_DAY: (&str, &str) = ("expires", "Mon, 07 Nov 1994 08:49:37 GMT");
const DAY_BEFORE: (&str, &str) = ("last-modified", "Sat, 05 Nov 1994 08:49:37 GMT");

type Lines = [(&'static str, &'static str)];

fn judge(
    rules: &Rules,
    status: u16,
    lines: &Lines,
    needs_consent: bool,
) -> Result<Storable, Unstorable> {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        headers
            .try_append(*name, HeaderValue::from_static(value))
            .unwrap();
    }
    rules.judge(
        StatusCode::from_u16(status).unwrap(),
        &headers,
        TIMES,
        needs_consent,
    )
}

fn lifetime(rules: &Rules, status: u16, lines: &Lines) -> Result<(u32, Source), Unstorable> {
    let storable = judge(rules, status, lines, false)?;
    Ok((storable.freshness.lifetime_s, storable.freshness.source))
}

fn cc(value: &'static str) -> (&'static str, &'static str) {
    ("cache-control", value)
}

#[test]
fn the_first_statement_about_freshness_decides() {
    let rules = Rules {
        ttl: vec![(StatusCode::OK, Duration::from_secs(7))],
        heuristic: 0.1,
        ..Rules::default()
    };
    let all = [
        ("cdn-cache-control", "max-age=1"),
        cc("s-maxage=2"),
        cc("max-age=3"),
        NEXT_DAY,
        NOW,
        DAY_BEFORE,
    ];
    for (skipped, status, want) in [
        (0, 200, (1, Source::Target)),
        (1, 200, (2, Source::Target)),
        (2, 200, (3, Source::Target)),
        (3, 200, (86_400, Source::Expires)),
        (4, 200, (7, Source::Policy)),
        (4, 404, (8640, Source::Heuristic)),
    ] {
        assert_eq!(
            lifetime(&rules, status, &all[skipped..]),
            Ok(want),
            "{skipped}"
        );
    }
    assert_eq!(lifetime(&rules, 404, &[NOW]), Err(Unstorable::NoLifetime));
    assert_eq!(
        lifetime(&rules, 403, &[NOW, DAY_BEFORE]),
        Err(Unstorable::NoLifetime)
    );
    assert!(lifetime(&rules, 403, &[NOW, DAY_BEFORE, cc("public")]).is_ok());
}

#[test]
fn targets_can_forbid_to_store() {
    let rules = Rules::default();
    for (line, want) in [
        ("no-store, max-age=60", Unstorable::NoStore),
        ("private, max-age=60", Unstorable::Private),
        ("private=\"a\", max-age=60", Unstorable::Private),
        ("max-age=0", Unstorable::Stale),
        ("no-cache, max-age=60", Unstorable::Stale),
    ] {
        assert_eq!(lifetime(&rules, 200, &[cc(line)]), Err(want), "{line}");
    }

    let tag = ("etag", "\"a\"");
    assert_eq!(
        lifetime(&rules, 200, &[cc("no-cache, max-age=60"), tag]),
        Ok((0, Source::Target))
    );
    assert_eq!(
        lifetime(&rules, 200, &[cc("max-age=60"), ("vary", "*")]),
        Err(Unstorable::Varies)
    );

    let understood = cc("max-age=60, no-store, must-understand");
    assert!(lifetime(&rules, 200, &[understood]).is_ok());
    assert_eq!(
        lifetime(&rules, 599, &[understood]),
        Err(Unstorable::NoStore)
    );
}

#[test]
fn errors_that_a_client_can_cause_are_not_stored() {
    let statuses = [
        100, 103, 206, 304, 400, 401, 402, 411, 412, 413, 415, 416, 417, 511,
    ];
    for status in statuses.into_iter().chain(406..=409).chain(421..=431) {
        let judged = lifetime(&Rules::default(), status, &[cc("max-age=60, public")]);
        assert_eq!(judged, Err(Unstorable::Status), "{status}");
    }

    // The policy names this one.
    let rules = Rules {
        ttl: vec![(StatusCode::BAD_REQUEST, Duration::from_secs(5))],
        ..Rules::default()
    };
    assert_eq!(lifetime(&rules, 400, &[]), Ok((5, Source::Policy)));

    for status in [200, 204, 299, 301, 302, 404, 410, 499, 500, 503, 599] {
        assert!(
            lifetime(&Rules::default(), status, &[cc("max-age=60")]).is_ok(),
            "{status}"
        );
    }
}

#[test]
fn identified_requests_need_the_consent_of_the_target() {
    let rules = Rules::default();
    for (line, want) in [
        ("max-age=60", Err(Unstorable::Identified)),
        // Frameworks send this with personal pages too.
        ("max-age=60, must-revalidate", Err(Unstorable::Identified)),
        ("max-age=60, public", Ok(true)),
        ("s-maxage=60", Ok(true)),
    ] {
        let judged = judge(&rules, 200, &[cc(line)], true).map(|storable| storable.is_public);
        assert_eq!(judged, want, "{line}");
    }

    let anonymous = judge(&rules, 200, &[cc("max-age=60")], false).unwrap();
    assert!(!anonymous.is_public);
    let public = Rules {
        is_public: true,
        ..Rules::default()
    };
    assert!(
        judge(&public, 200, &[cc("max-age=60")], true)
            .unwrap()
            .is_public
    );
    assert_eq!(
        judge(&public, 200, &[cc("max-age=60, private")], true),
        Err(Unstorable::Private)
    );
}

#[test]
fn a_policy_can_replace_what_targets_say() {
    let rules = Rules {
        ttl: vec![(StatusCode::OK, Duration::from_secs(7))],
        overrides: true,
        ..Rules::default()
    };
    let wrong = cc("no-store, no-cache, must-revalidate, max-age=0");
    assert_eq!(lifetime(&rules, 200, &[wrong]), Ok((7, Source::Policy)));
    assert_eq!(
        lifetime(&rules, 404, &[cc("max-age=60")]),
        Err(Unstorable::NoLifetime)
    );
    assert_eq!(
        lifetime(&rules, 200, &[cc("private")]),
        Err(Unstorable::Private)
    );

    let public = Rules {
        is_public: true,
        ..rules
    };
    assert_eq!(
        lifetime(&public, 200, &[cc("private")]),
        Ok((7, Source::Policy))
    );
}

#[test]
fn cookies_are_stored_only_on_request() {
    let lines = [cc("max-age=60"), ("set-cookie", "a=b")];
    for (cookies, is_stored) in [
        (Cookies::Pass, false),
        (Cookies::Strip, true),
        (Cookies::Store, true),
    ] {
        let rules = Rules {
            cookies,
            ..Rules::default()
        };
        assert_eq!(
            lifetime(&rules, 200, &lines).is_ok(),
            is_stored,
            "{cookies:?}"
        );
    }
}

#[test]
fn the_target_decides_about_stale_responses() {
    let rules = Rules {
        while_revalidate: Duration::from_secs(1),
        if_error: Duration::from_secs(2),
        ..Rules::default()
    };
    for (line, want) in [
        ("max-age=60", (1, 2)),
        (
            "max-age=60, stale-while-revalidate=5, stale-if-error=6",
            (5, 6),
        ),
        ("max-age=60, stale-while-revalidate=5", (5, 2)),
        (
            "max-age=60, must-revalidate, stale-while-revalidate=5",
            (0, 0),
        ),
        ("max-age=60, proxy-revalidate", (0, 0)),
        ("s-maxage=60", (0, 0)),
        ("s-maxage=60, stale-while-revalidate=5", (5, 0)),
    ] {
        let freshness = judge(&rules, 200, &[cc(line)], false).unwrap().freshness;
        assert_eq!(
            (freshness.while_revalidate_s, freshness.if_error_s),
            want,
            "{line}"
        );
    }
}

#[test]
fn server_sent_events_are_never_stored() {
    let rules = Rules {
        ttl: vec![(StatusCode::OK, Duration::from_secs(7))],
        overrides: true,
        ..Rules::default()
    };
    let lines = [("content-type", "Text/Event-Stream; charset=utf-8")];
    assert_eq!(lifetime(&rules, 200, &lines), Err(Unstorable::EventStream));
}

#[test]
fn a_guessed_lifetime_is_at_most_a_day_and_only_for_the_statuses_of_the_rfc() {
    let rules = Rules {
        heuristic: 1.0,
        ..Rules::default()
    };
    let lines = [NOW, ("last-modified", "Sun, 06 Nov 1983 08:49:37 GMT")];
    let guessed: Vec<u16> = (200..600)
        .filter(|status| lifetime(&rules, *status, &lines) == Ok((86_400, Source::Heuristic)))
        .collect();
    assert_eq!(
        guessed,
        [200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 501]
    );

    let by_default = lifetime(&Rules::default(), 200, &lines);
    assert_eq!(by_default, Err(Unstorable::NoLifetime));
}

#[test]
fn expires_counts_from_the_date_unless_it_is_invalid_or_overridden() {
    let rules = Rules::default();
    let hour_before = ("date", "Sun, 06 Nov 1994 07:49:37 GMT");
    for (lines, want) in [
        ([NEXT_DAY, hour_before], Ok((90_000, Source::Expires))),
        ([("expires", "never"), NOW], Err(Unstorable::Stale)),
        (
            [NEXT_DAY, ("cdn-cache-control", "public")],
            Err(Unstorable::NoLifetime),
        ),
        (
            [NEXT_DAY, ("cdn-cache-control", "private")],
            Err(Unstorable::Private),
        ),
    ] {
        assert_eq!(lifetime(&rules, 200, &lines), want, "{lines:?}");
    }
}

#[test]
fn an_old_response_is_stored_only_while_it_is_of_use() {
    for (lines, is_stored) in [
        (&[cc("max-age=61")][..], true),
        (&[cc("max-age=60")], false),
        (&[cc("max-age=60"), DAY_BEFORE], true),
        (&[cc("max-age=50, stale-if-error=11")], true),
        (&[cc("max-age=50, stale-while-revalidate=11")], true),
        (
            &[cc(
                "max-age=50, stale-while-revalidate=10, stale-if-error=10",
            )],
            false,
        ),
        (&[cc("no-cache, stale-if-error=99")], false),
    ] {
        let lines = [lines, &[("age", "60")]].concat();
        let refusal = lifetime(&Rules::default(), 200, &lines).err();
        assert_eq!(
            refusal,
            (!is_stored).then_some(Unstorable::Stale),
            "{lines:?}"
        );
    }
}

#[test]
fn an_override_sets_the_stale_windows_but_shares_nothing_personal() {
    let rules = Rules {
        ttl: vec![(StatusCode::OK, Duration::from_secs(7))],
        overrides: true,
        if_error: Duration::from_secs(2),
        ..Rules::default()
    };
    let generous = cc("stale-while-revalidate=5, stale-if-error=6");
    let freshness = judge(&rules, 200, &[generous], false).unwrap().freshness;
    assert_eq!((freshness.while_revalidate_s, freshness.if_error_s), (0, 2));

    assert_eq!(judge(&rules, 200, &[], true), Err(Unstorable::Identified));
    let public = Rules {
        is_public: true,
        ..rules
    };
    for (line, want) in [
        (("set-cookie", "a=b"), Unstorable::Cookies),
        (("vary", "*"), Unstorable::Varies),
    ] {
        assert_eq!(lifetime(&public, 200, &[line]), Err(want));
    }
}
