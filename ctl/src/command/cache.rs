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
    client::{Call, Client, NodeNames},
    command::write::WriteOptions,
    error::{CommandError, check_lagging},
    global::Global,
    output::{self, table::Table, time::format_span},
    text::sanitize,
};

/// The outcomes of requests whose response body came from the cache.
const SERVED_FROM_CACHE: [&str; 4] = ["hit", "stale", "joined", "revalidated"];
const MEBIBYTE: u64 = 1 << 20;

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
        selection: PurgeSelection,
        /// Serve the stale responses while they are revalidated.
        #[arg(long)]
        soft: bool,
        #[command(flatten)]
        write_options: WriteOptions,
    },
    /// Show what each node has stored for a URL, or why nothing is stored.
    Explain {
        /// The URL, such as `https://api.example/products/42`. All its queries are shown.
        url: String,
    },
    /// Show how each node uses its cache.
    Stats {
        /// Count only the requests of this policy. A team must name one of its policies.
        #[arg(long)]
        policy: Option<Name>,
    },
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
    pub(crate) async fn run(self, global: &Global) -> Result<(), CommandError> {
        let client = global.client()?;
        match self {
            Self::Purge {
                selection,
                soft,
                write_options,
            } => {
                let request = PurgeRequest {
                    tags: selection.tag,
                    urls: selection.url,
                    prefixes: selection.prefix,
                    routes: selection.route,
                    soft,
                };
                purge(global, &client, &request, &write_options).await
            }
            Self::Explain { url } => explain(global, &client, url).await,
            Self::Stats { policy } => show_stats(global, &client, policy).await,
        }
    }
}

async fn purge(
    global: &Global,
    client: &Client,
    request: &PurgeRequest,
    write_options: &WriteOptions,
) -> Result<(), CommandError> {
    let call = Call::new(&PurgeCache {}, request, &write_options.parameters(global));
    let purged = client.send(call).await?;
    output::print(global.output, &purged, |_| "purged\n".to_owned())?;
    check_lagging(&purged.lagging)
}

async fn explain(global: &Global, client: &Client, url: String) -> Result<(), CommandError> {
    let (stored, names) = client
        .with_node_names(client.call(&GetStoredPages { url }))
        .await?;
    output::print(global.output, &stored, |stored| {
        format_pages(stored, &names)
    })
}

async fn show_stats(
    global: &Global,
    client: &Client,
    policy: Option<Name>,
) -> Result<(), CommandError> {
    let (report, names) = client
        .with_node_names(client.call(&GetCacheReport { policy }))
        .await?;
    output::print(global.output, &report, |report| {
        format_stats(report, &names)
    })
}

/// Formats the cached responses as a table, and explains why others are not cached.
fn format_pages(stored: &StoredPages, names: &NodeNames) -> String {
    let mut text = format_variants(stored, names);
    text += &format_omissions(stored, names);
    text += &names.silent_lines(&stored.silent);
    text
}

/// Formats a table with a row for each stored response, or nothing if there is none.
fn format_variants(stored: &StoredPages, names: &NodeNames) -> String {
    let mut rows = Vec::new();
    for (id, pages) in &stored.nodes {
        let node = names.name(*id);
        for page in pages {
            for variant in &page.variants {
                rows.push(variant_row(&node, page, variant));
            }
        }
    }
    if rows.is_empty() {
        return String::new();
    }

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
    for row in rows {
        table.row(row);
    }
    table.text()
}

fn variant_row(node: &str, page: &StoredPage, variant: &StoredVariant) -> [String; 10] {
    let public = if variant.is_public { "yes" } else { "no" };
    [
        node.to_owned(),
        page.url.clone(),
        page.route.clone(),
        variant.status.to_string(),
        format_span(variant.age_s.into()),
        format_freshness(variant),
        public.to_owned(),
        variant.bytes.to_string(),
        variant.vary.join(", "),
        variant.tags.join(", "),
    ]
}

/// Says how long a response stays fresh, and which rule has set its lifetime.
fn format_freshness(variant: &StoredVariant) -> String {
    if variant.is_purged {
        return "purged".to_owned();
    }
    if variant.fresh_for_s <= 0 {
        return "stale".to_owned();
    }
    let remaining = format_span(variant.fresh_for_s.unsigned_abs());
    format!("{remaining} ({})", variant.decided_by)
}

/// Explains why pages or whole nodes are missing from the table.
fn format_omissions(stored: &StoredPages, names: &NodeNames) -> String {
    let mut text = String::new();
    let mut empty_nodes = Vec::new();
    for (id, pages) in &stored.nodes {
        let node = names.name(*id);
        for page in pages {
            if let Some(not_stored) = &page.not_stored {
                let url = sanitize(&page.url);
                let reason = sanitize(&not_stored.why);
                text += &format!("node {node}: {url} is not stored: {reason}\n");
            }
        }
        if pages.is_empty() {
            empty_nodes.push(node);
        } else if pages.len() >= STORED_PAGES_MAX {
            text += &format!("node {node}: only the {STORED_PAGES_MAX} shortest URLs are shown\n");
        }
    }

    if !empty_nodes.is_empty() {
        text += &format!(
            "nothing is stored on node {}: no request has reached the cache lately, or the page \
             was removed\n",
            empty_nodes.join(", ")
        );
    }
    text
}

/// Formats the usage of all caches as a table.
fn format_stats(report: &CacheReport, names: &NodeNames) -> String {
    let mut table = Table::new(&[
        "NODE",
        "REQUESTS",
        "FROM CACHE",
        "MEMORY",
        "PAGES",
        "REMOVED FOR SPACE",
    ]);
    for (id, usage) in &report.nodes {
        table.row(usage_row(names.name(*id), usage));
    }
    table.text() + &names.silent_lines(&report.silent)
}

fn usage_row(node: String, usage: &CacheUsage) -> [String; 6] {
    let requests: u64 = usage.requests.values().sum();
    let hits: u64 = SERVED_FROM_CACHE
        .into_iter()
        .filter_map(|outcome| usage.requests.get(outcome))
        .sum();
    let hit_ratio = if requests == 0 {
        String::new()
    } else {
        format!("{:.1} %", hits as f64 * 100.0 / requests as f64)
    };

    // The node has no cache, or the caller is a team.
    if usage.bytes_max == 0 {
        let empty = String::new;
        return [
            node,
            requests.to_string(),
            hit_ratio,
            empty(),
            empty(),
            empty(),
        ];
    }

    let used = usage.bytes.div_ceil(MEBIBYTE);
    let capacity = usage.bytes_max.div_ceil(MEBIBYTE);
    [
        node,
        requests.to_string(),
        hit_ratio,
        format!("{used} of {capacity} MiB"),
        usage.pages.to_string(),
        usage.evictions.to_string(),
    ]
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
        let text = format_pages(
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
        let text = format_stats(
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
