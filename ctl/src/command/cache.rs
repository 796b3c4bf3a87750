//! `gwctl cache`: purges cached responses, and shows what the nodes have stored.

use clap::{Args, Subcommand};
use model::{
    Name,
    api::{
        CacheReport, CacheUsage, GetCacheReport, GetStoredPages, PurgeCache, PurgeRequest,
        STORED_PAGES_MAX, StoredPage, StoredPages, StoredVariant,
    },
};

use crate::{
    client::{Call, NodeNames},
    command::{Wait, check_lagging, token::format_span},
    failure::Failure,
    global::Global,
    output::{self, table::Table},
    text::sanitize,
};

/// Commands for cached responses.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Purge cached responses, so that no node serves them any more.
    #[command(before_help = "\
Examples:
  gwctl cache purge --tag product-42 --wait all
  gwctl cache purge --url https://api.example/products/42
  gwctl cache purge --prefix https://api.example/products/ --soft")]
    Purge {
        #[command(flatten)]
        names: PurgeSelection,
        /// Serve the stale responses while they are revalidated.
        #[arg(long)]
        soft: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Show what each node has stored for a URL, or why nothing is stored.
    Explain {
        /// The URL, such as `https://api.example/products/42`. All its queries are shown.
        url: String,
    },
    /// Show how each node uses its cache.
    Stats,
}

/// The responses to purge.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct PurgeSelection {
    /// Purge all responses with this tag. Servers send tags in `Cache-Groups` or `Surrogate-Key`.
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Purge this page, with all its queries and variants.
    #[arg(long, value_name = "URL")]
    url: Vec<String>,
    /// Purge all pages below this path, which ends with a slash.
    #[arg(long, value_name = "URL")]
    prefix: Vec<String>,
    /// Purge all responses of this route.
    #[arg(long, value_name = "NAME")]
    route: Vec<Name>,
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let client = global.client()?;
        match self {
            Self::Purge { names, soft, wait } => {
                let PurgeSelection {
                    tag: tags,
                    url: urls,
                    prefix: prefixes,
                    route: routes,
                } = names;
                let request = PurgeRequest {
                    tags,
                    urls,
                    prefixes,
                    routes,
                    soft,
                };
                let purged = client
                    .send(Call::new(
                        &PurgeCache {},
                        &request,
                        &wait.parameters(global),
                    ))
                    .await?;
                output::print(global.output, &purged, |_| "purged\n".to_owned())?;
                check_lagging(&purged.lagging)
            }
            Self::Explain { url } => {
                let found = client.call(&GetStoredPages { url }).await?;
                let names = client.node_names().await;
                output::print(global.output, &found, |found| describe(found, &names))
            }
            Self::Stats => {
                let report = client.call(&GetCacheReport { policy: None }).await?;
                let names = client.node_names().await;
                output::print(global.output, &report, |report| summary(report, &names))
            }
        }
    }
}

/// Formats the cached responses as a table, and explains why others are not cached.
fn describe(found: &StoredPages, names: &NodeNames) -> String {
    let mut table = Table::new(&[
        "NODE",
        "URL",
        "ROUTE",
        "STATUS",
        "AGE",
        "FRESH",
        "PUBLIC",
        "BYTES",
        "VARIES BY",
        "TAGS",
    ])
    .with_optional(&["VARIES BY", "PUBLIC", "BYTES", "TAGS", "ROUTE"]);
    let mut rows = 0;
    let mut missing = String::new();
    let mut empty = Vec::new();
    for (id, pages) in &found.nodes {
        let node = names.name(*id);
        for page in pages {
            for variant in &page.variants {
                rows += 1;
                table.row(row(&node, page, variant));
            }
            if let Some(reason) = &page.not_stored {
                let url = sanitize(&page.url);
                let why = sanitize(&reason.why);
                missing.push_str(&format!("node {node}: {url} is not stored: {why}\n"));
            }
        }
        if pages.is_empty() {
            empty.push(node);
        } else if pages.len() >= STORED_PAGES_MAX {
            missing.push_str(&format!(
                "node {node}: only the {STORED_PAGES_MAX} shortest URLs are shown\n"
            ));
        }
    }

    if !empty.is_empty() {
        missing.push_str(&format!(
            "nothing is stored on node {}: no request has reached the cache lately, or the page \
             was removed\n",
            empty.join(", ")
        ));
    }
    missing.push_str(&names.silent_lines(&found.silent));
    if rows > 0 {
        table.text() + &missing
    } else {
        missing
    }
}

fn row(node: &str, page: &StoredPage, variant: &StoredVariant) -> [String; 10] {
    let fresh = match variant.fresh_for_s {
        _ if variant.is_purged => "purged".to_owned(),
        left_s @ 1.. => format!(
            "{} ({})",
            format_span(left_s.unsigned_abs()),
            variant.decided_by
        ),
        _ => "stale".to_owned(),
    };
    [
        node.to_owned(),
        page.url.clone(),
        page.route.clone(),
        variant.status.to_string(),
        format_span(variant.age_s.into()),
        fresh,
        if variant.is_public { "yes" } else { "no" }.to_owned(),
        variant.bytes.to_string(),
        variant.vary.join(", "),
        variant.tags.join(", "),
    ]
}

/// Formats the usage of all caches as a table.
fn summary(report: &CacheReport, names: &NodeNames) -> String {
    let mut table = Table::new(&[
        "NODE",
        "REQUESTS",
        "FROM CACHE",
        "MEMORY",
        "PAGES",
        "REMOVED FOR SPACE",
    ]);
    for (node, usage) in &report.nodes {
        let CacheUsage {
            bytes,
            bytes_max,
            pages,
            evictions,
            requests,
        } = usage;
        let all: u64 = requests.values().sum();
        let saved: u64 = ["hit", "stale", "joined", "revalidated"]
            .iter()
            .filter_map(|one| requests.get(*one))
            .sum();
        let share = if all == 0 {
            String::new()
        } else {
            format!("{:.1} %", saved as f64 * 100.0 / all as f64)
        };
        let mebibytes = |bytes: &u64| bytes.div_ceil(1 << 20);
        table.row([
            names.name(*node),
            all.to_string(),
            share,
            format!("{} of {} MiB", mebibytes(bytes), mebibytes(bytes_max)),
            pages.to_string(),
            evictions.to_string(),
        ]);
    }
    table.text() + &names.silent_lines(&report.silent)
}

#[cfg(test)]
mod tests {
    use model::{NodeId, api::NotStored};

    use super::*;

    fn variant() -> StoredVariant {
        StoredVariant {
            status: 200,
            age_s: 12,
            fresh_for_s: 18,
            decided_by: "max-age".into(),
            bytes: 900,
            vary: vec!["accept-language".into()],
            tags: vec!["product-42".into(), "shop".into()],
            is_public: true,
            is_purged: false,
        }
    }

    #[test]
    fn an_explanation_has_a_line_for_each_response_and_each_reason() {
        let stored = StoredPage {
            route: "products".into(),
            url: "https://api.example/42".into(),
            variants: vec![
                variant(),
                StoredVariant {
                    is_purged: true,
                    ..variant()
                },
            ],
            not_stored: None,
        };
        let why = Some(NotStored {
            reason: "no-store".into(),
            why: "the target forbids it".into(),
        });
        let missing = StoredPage {
            variants: Vec::new(),
            not_stored: why,
            ..stored.clone()
        };
        let nodes = [
            (NodeId(1), vec![stored]),
            (NodeId(2), vec![missing]),
            (NodeId(3), vec![]),
        ]
        .into();
        let text = describe(
            &StoredPages {
                nodes,
                silent: vec![NodeId(4)],
            },
            &NodeNames::from_iter([(NodeId(2), "gw-2")]),
        );
        assert_eq!(text.matches("product-42, shop").count(), 2, "{text}");
        assert!(
            text.contains("18s (max-age)") && text.contains("purged"),
            "{text}"
        );
        assert!(
            text.contains(
                "node gw-2: https://api.example/42 is not stored: the target forbids it\n"
            ),
            "{text}"
        );
        assert!(
            text.contains("nothing is stored on node 3: ")
                && text.ends_with("node 4: no response\n"),
            "{text}"
        );
    }

    #[test]
    fn statistics_show_the_share_of_requests_that_the_cache_has_answered() {
        let requests =
            [("hit", 90), ("joined", 5), ("miss", 5)].map(|(name, count)| (name.to_owned(), count));
        let usage = CacheUsage {
            bytes: 3 << 20,
            bytes_max: 224 << 20,
            pages: 7,
            evictions: 0,
            requests: requests.into(),
        };
        let names = NodeNames::from_iter([(NodeId(1), "gw-1")]);
        let text = summary(
            &CacheReport {
                nodes: [(NodeId(1), usage)].into(),
                silent: Vec::new(),
            },
            &names,
        );
        assert!(
            text.contains("\ngw-1 ") && text.contains("95.0 %") && text.contains("3 of 224 MiB"),
            "{text}"
        );
    }
}
