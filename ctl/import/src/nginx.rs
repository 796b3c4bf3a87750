//! Translates configs of nginx.
//!
//! The `default_server` gets unknown hosts, but refuses the hosts of servers that are left out.

mod access;
mod addresses;
mod auth_request;
mod cache;
mod condition;
mod directives;
mod escapes;
mod http;
mod include;
mod internal_redirect;
mod listen;
mod location;
mod map;
mod names;
mod proxy;
mod reply;
mod rewrite;
mod scope;
mod search;
mod server;
mod site;
mod syntax;
mod unsupported;
mod upstream;
mod value;
mod variable;

use std::{collections::HashMap, ptr};

pub use self::include::{Files, IncludedFile, matches};
use self::{
    http::Http,
    scope::Scope,
    server::Server,
    syntax::{Directive, named},
};
use crate::{
    Error, Imported, Options, order,
    output::{Output, Source},
};

/// The state of a translation.
struct Nginx<'n> {
    http: &'n Http<'n>,
    files: &'n Files<'n>,
    output: Output,
    /// The number of routes generated from `map` entries so far.
    map_routes: usize,
    /// The translated `allow` and `deny`, which blocks with equal rules share.
    access_by_rules: HashMap<Vec<addresses::AddressRule<'n>>, addresses::Access>,
}

/// Translates a config of nginx: `nginx.conf`, a file with only servers, or the output of
/// `nginx -T`. `file` is its name for messages.
///
/// # Errors
///
/// Fails if the text or an included file is not such a config.
pub fn nginx(
    file: &str,
    text: &str,
    files: &Files<'_>,
    options: &Options,
) -> Result<Imported, Error> {
    let (blocks, mut main): (Vec<Directive>, Vec<Directive>) = include::read(file, text, files)?
        .into_iter()
        .partition(|directive| directive.name == "http");
    let streams: Vec<Directive> = named(&main, "stream").cloned().collect();
    // Files in `conf.d` have no enclosing `http` block.
    let mut http: Vec<Directive> = if blocks.is_empty() {
        std::mem::take(&mut main)
    } else {
        blocks.into_iter().flat_map(|http| http.block).collect()
    };
    if named(&http, "server").next().is_none() {
        let message = "this config has no `server`. To import everything: `nginx -T > all.conf`";
        return Err(Error::in_file(file, message));
    }

    // Only the most public `listen` directives remain, but the nodes need the ports of all.
    let written: Vec<_> = named(&http, "server").map(listen::tcp_listeners).collect();
    let root = named(&http, "root").next().cloned();
    for server in http.iter_mut().filter(|block| block.name == "server") {
        listen::keep_most_public(server);
        rewrite::remove_after_break(server);
        server::replace_own_name(server);
        rewrite::number_groups(server);
        site::add_default_location(server, root.as_ref());
    }

    let http = Http::new(&mut http);
    let mut nginx = Nginx {
        http: &http,
        files,
        output: Output::new(file, options),
        map_routes: 0,
        access_by_rules: HashMap::new(),
    };
    // Includes were expanded above, so each remaining one names a missing file.
    for missing in named(http.settings, "include") {
        let text = format!(
            "the file `{}` is missing. To import everything: `nginx -T > all.conf`",
            missing.first()
        );
        nginx.output.report_change(&missing.position, text);
    }
    include::report_missing(http.all, &mut nginx.output);
    for stream in &streams {
        for server in stream.all("server") {
            let text = "TCP needs a listener on each node, which must be no more public than \
                        `listen`: see `gwctl tcp-route add`";
            nginx.output.skip(&server.position, "stream", text);
        }
    }

    nginx.report_settings();
    let servers = Server::read(http.all, &mut nginx.output);
    let by_block: HashMap<_, _> = servers
        .list
        .iter()
        .map(|server| (ptr::from_ref(server.node), server))
        .collect();
    for (block, listeners) in named(http.all, "server").zip(written) {
        if let Some(server) = by_block.get(&ptr::from_ref(block)) {
            server.add_site(listeners, &mut nginx.output);
        }
    }
    for server in &servers.list {
        let rules = nginx.translate_server(server, &servers.related(server));
        let rules = order::settle(rules, &mut nginx.output);
        nginx.output.add_rules(rules, Source::Nginx);
    }

    nginx.report_tuning(&main);
    let mut leftovers = unsupported::leftovers(&main);
    leftovers.extend(unsupported::leftovers(http.all));
    Ok(nginx.output.finish(&leftovers))
}

impl Nginx<'_> {
    /// Reports directives whose equivalents are node settings.
    fn report_settings(&mut self) {
        let scope = Scope::new(self.http.settings);
        let proxies = scope.all("set_real_ip_from");
        if let Some(first) = proxies.first() {
            let text = "set the addresses in `set_real_ip_from` on each node: `trusted_proxies`. \
                        The nodes read `X-Forwarded-For`, whatever `real_ip_header` names";
            self.output.report_step(&first.position, text);
        }

        let http = self.http.all;
        let mut directives = http
            .iter()
            .chain(http.iter().flat_map(|server| &server.block));
        for directive in directives.clone() {
            if matches!(directive.name.as_str(), "ssl_ciphers" | "ssl_ecdh_curve") {
                let text = "`ssl_ciphers` and `ssl_ecdh_curve` are left out. The nodes accept all \
                            their AEAD cipher suites and curves";
                self.output.report_change(&directive.position, text);
            }
        }

        let lenient_headers = directives.find(|directive| {
            matches!(
                (directive.name.as_str(), directive.first()),
                ("underscores_in_headers", "on") | ("ignore_invalid_headers", "off")
            )
        });
        if let Some(lenient_headers) = lenient_headers {
            let text = "to forward headers with `_` or `.`, set on each node: \
                        `underscores_in_headers: on`. Then check the conditions from `if` and \
                        `map`: `$http_a_b` reads only the header `a-b`, and not `a_b`";
            self.output.report_step(&lenient_headers.position, text);
        }
    }
}
