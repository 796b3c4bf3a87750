//! `gwctl import`: translates configs of other gateways to documents for `gwctl apply`.

mod files;
mod traefik;

use std::{
    cell::OnceCell,
    collections::BTreeMap,
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use import::{Checker, Effect, Imported, Options};
use model::Name;

use crate::{
    error::CommandError,
    global::Global,
    input,
    output::{self, Format},
    text::sanitize,
};

/// The permissions of the script with credentials, which other users must not read.
const SCRIPT_MODE: u32 = 0o700;
/// The permissions of the document, before the umask.
const DOCUMENT_MODE: u32 = 0o666;

/// The formats that can be imported.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Import a declarative config of Kong: `kong.yml`, or an export of decK.
    #[command(before_help = "\
Examples:
  gwctl import kong kong.yml --save imported.yaml --credentials credentials.sh
  gwctl import kong kong.yml --old-gateway http://10.0.0.5:8000")]
    Kong {
        #[command(flatten)]
        common: CommonOptions,
        /// Audience of access tokens, which Kong does not check.
        #[arg(long, value_name = "NAME")]
        audience: Option<String>,
        /// Identity provider whose tokens to accept, if the file has the plugin `jwt` but no
        /// credentials.
        #[arg(long, value_name = "URL")]
        issuer: Option<String>,
    },
    /// Import a config of nginx with all files that it includes, or the output of `nginx -T`.
    #[command(before_help = "\
Examples:
  gwctl import nginx /etc/nginx/nginx.conf --save imported.yaml
  gwctl import nginx all.conf --old-gateway http://10.0.0.5:8080")]
    Nginx {
        #[command(flatten)]
        common: CommonOptions,
        /// Domain that completes server names such as `git.*`. Repeat it for several domains.
        #[arg(long = "domain", value_name = "NAME")]
        domains: Vec<String>,
    },
    /// Import Compose files with labels for Traefik, and its dynamic and static config.
    #[command(before_help = "\
Examples:
  gwctl import traefik dynamic.yml --save imported.yaml
  gwctl import traefik compose.yml traefik.toml rules/")]
    Traefik {
        #[command(flatten)]
        common: CommonOptions,
        /// More files or folders. Variables come from the environment and from `.env`.
        #[arg(value_name = "MORE")]
        more: Vec<String>,
    },
    /// Import the paths of an OpenAPI document, which forward to an existing upstream.
    #[command(before_help = "\
Examples:
  gwctl import openapi orders.yaml --upstream orders
  gwctl import openapi orders.yaml --upstream orders --security oauth=staff")]
    Openapi {
        #[command(flatten)]
        common: CommonOptions,
        /// Upstream of the API.
        #[arg(long, value_name = "NAME")]
        upstream: Name,
        /// Existing policy that checks a security scheme. Repeat it for several schemes.
        #[arg(long, value_name = "SCHEME=POLICY", value_parser = parse_security)]
        security: Vec<(String, Checker)>,
        /// Security scheme or `x-` extension that the upstream checks itself, so that routes need
        /// no policy for it. Repeat it for several.
        #[arg(long, value_name = "NAME")]
        upstream_checks: Vec<String>,
    },
    /// Import manifests of the Kubernetes Gateway API.
    #[command(before_help = "\
Examples:
  gwctl import gateway-api routes.yaml
  kubectl get gateways,httproutes,referencegrants,ns -A -o yaml | gwctl import gateway-api -")]
    GatewayApi {
        #[command(flatten)]
        common: CommonOptions,
    },
}

/// Options for all formats.
#[derive(Debug, Args)]
pub(crate) struct CommonOptions {
    /// File to import, or `-` for standard input.
    #[arg(value_name = "FILE|-")]
    file: String,
    /// Write the document to this new file instead of standard output. Long lists of addresses get
    /// their own files next to it.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Write a script to this new file that stores API keys and certificates in the cluster.
    #[arg(long, value_name = "FILE")]
    credentials: Option<PathBuf>,
    /// Forward routes that can't be imported to the old gateway, instead of closing them.
    #[arg(long, value_name = "URL")]
    old_gateway: Option<String>,
    /// Match path prefixes by whole segments, so that `/a` does not match `/ab`. This gives simpler
    /// routes.
    #[arg(long)]
    whole_segments: bool,
}

impl Command {
    /// Runs the command. It needs no cluster.
    pub(crate) fn run(self, global: &Global) -> Result<(), CommandError> {
        let common = self.common_options();
        let imported = self.translate(common)?;
        common.write(global.output, &imported)?;

        let has_old_gateway = common.old_gateway.is_some();
        let summary = summary(display_name(&common.file), &imported, has_old_gateway);
        output::note(summary.trim_end());
        if !is_valid(&imported) {
            let text = "the document was written, but `gwctl apply` refuses it";
            return Err(CommandError::refused(text).hint("correct the first part of the report"));
        }
        Ok(())
    }

    fn common_options(&self) -> &CommonOptions {
        match self {
            Self::Kong { common, .. }
            | Self::Nginx { common, .. }
            | Self::Traefik { common, .. }
            | Self::Openapi { common, .. }
            | Self::GatewayApi { common } => common,
        }
    }

    /// Reads the old config, and passes it to the importer of its format.
    fn translate(&self, common: &CommonOptions) -> Result<Imported, CommandError> {
        let file = display_name(&common.file);
        // Read lazily, because the input for Traefik may be a folder.
        let read = || input::read(&common.file);
        let mut options = Options {
            old_gateway: common.old_gateway.clone(),
            document_name: common
                .save
                .as_deref()
                .and_then(Path::file_stem)
                .map(|name| name.to_string_lossy().into_owned()),
            credentials_file: common
                .credentials
                .as_ref()
                .map(|file| file.display().to_string()),
            whole_segments: common.whole_segments,
            ..Options::default()
        };

        let imported = match self {
            Self::Kong {
                audience, issuer, ..
            } => {
                options.issuer.clone_from(issuer);
                options.audience.clone_from(audience);
                options.deck_variables = deck_variables();
                import::kong(file, &read()?, &options)
            }
            Self::Nginx { domains, .. } => {
                options.domains.clone_from(domains);
                let first_error = OnceCell::new();
                let included = |pattern: &str| {
                    files::read_included(&common.file, pattern).unwrap_or_else(|error| {
                        first_error.get_or_init(|| error);
                        Vec::new()
                    })
                };
                let imported = import::nginx(file, &read()?, &included, &options);
                if let Some(error) = first_error.get() {
                    return Err(error.clone());
                }
                imported
            }
            Self::Traefik { more, .. } => {
                let files = traefik::read(std::iter::once(&common.file).chain(more))?;
                let files: Vec<_> = files
                    .iter()
                    .map(|(name, text)| (name.as_str(), text.as_str()))
                    .collect();
                import::traefik(&files, &|name| std::env::var(name).ok(), &options)
            }
            Self::Openapi {
                upstream,
                security,
                upstream_checks,
                ..
            } => {
                options.checkers.clone_from(security);
                for name in upstream_checks {
                    options.checkers.push((name.clone(), Checker::Upstream));
                }
                import::openapi(file, &read()?, upstream, &options)
            }
            Self::GatewayApi { .. } => import::gateway_api(file, &read()?, &options),
        };
        imported.map_err(|error| CommandError::refused(error.to_string()))
    }
}

/// Returns the environment variables that decK lets a file read.
fn deck_variables() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(name, _)| name.starts_with("DECK_"))
        .collect()
}

fn is_valid(imported: &Imported) -> bool {
    let mut findings = imported.findings.iter();
    findings.all(|finding| finding.effect != Effect::Invalid)
}

/// Parses the value of `--security`.
fn parse_security(text: &str) -> Result<(String, Checker), String> {
    let (scheme, policy) = text
        .rsplit_once('=')
        .ok_or("write the scheme and its policy, as in oauth=staff")?;
    let policy = policy.parse::<Name>().map_err(|error| error.to_string())?;
    Ok((scheme.to_owned(), Checker::Policy(policy)))
}

/// Returns the name of an input file in messages.
fn display_name(path: &str) -> &str {
    if path == "-" { "standard input" } else { path }
}

impl CommonOptions {
    /// Writes the credentials script if it was requested, and then the document after its files.
    fn write(&self, format: Format, imported: &Imported) -> Result<(), CommandError> {
        let document = match format {
            Format::Json => format!("{:#}\n", imported.value),
            Format::Table | Format::Yaml | Format::Csv => imported.document.clone(),
        };

        let mut files = Vec::new();
        if let Some(path) = &self.credentials {
            files.push(NewFile {
                path: path.clone(),
                text: &imported.credentials,
                mode: SCRIPT_MODE,
            });
        }
        let Some(path) = &self.save else {
            create_new_files(&files)?;
            return output::write(&document);
        };

        for (name, text) in &imported.files {
            files.push(NewFile {
                path: path.with_file_name(name),
                text,
                mode: DOCUMENT_MODE,
            });
        }
        files.push(NewFile {
            path: path.clone(),
            text: &document,
            mode: DOCUMENT_MODE,
        });
        create_new_files(&files)
    }
}

/// A file that an import writes.
struct NewFile<'t> {
    path: PathBuf,
    text: &'t str,
    mode: u32,
}

/// Creates the files, except those that already have their text. Writes nothing if another file is
/// in the way. Never overwrites a file, because a node may be serving it as its config.
fn create_new_files(files: &[NewFile<'_>]) -> Result<(), CommandError> {
    let mut missing = Vec::new();
    for file in files {
        let path = &file.path;
        if path.is_file() && fs::read(path).is_ok_and(|old| old == file.text.as_bytes()) {
            continue;
        }
        // A link is in the way even if its target is missing.
        if path.symlink_metadata().is_ok() {
            let text = format!("{} exists, so nothing was written", path.display());
            let hint = "choose a new file, or remove this one first";
            return Err(CommandError::refused(text).hint(hint));
        }
        missing.push(file);
    }

    for file in missing {
        fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(file.mode)
            .open(&file.path)
            .and_then(|mut new| new.write_all(file.text.as_bytes()))
            .map_err(|error| CommandError::refused(format!("{}: {error}", file.path.display())))?;
    }
    Ok(())
}

/// Formats the number of imported routes, and the findings grouped by their effect.
fn summary(file: &str, imported: &Imported, has_old_gateway: bool) -> String {
    let Imported { routes, closed, .. } = imported;
    let outcome = if is_valid(imported) {
        format!("were imported from {file}")
    } else {
        format!("of {file} were translated, but the document is not valid")
    };
    let mut text = format!("{} of {routes} routes {outcome}.\n", routes - closed);

    let closed_heading = if has_old_gateway {
        "Left to the old gateway, or closed if it can't decide:"
    } else {
        "Closed, so that clients get 501:"
    };
    let sections = [
        (Effect::Invalid, "To correct before `gwctl apply`:"),
        (Effect::Closed, closed_heading),
        (
            Effect::Missing,
            "Left out, so that other routes may take their requests:",
        ),
        (Effect::Breaking, "Likely to break the application:"),
        (Effect::Changed, "Different from before:"),
        (Effect::Step, "To do:"),
    ];
    for (effect, heading) in sections {
        let mut findings = imported
            .findings
            .iter()
            .filter(|finding| finding.effect == effect)
            .peekable();
        if findings.peek().is_some() {
            text.push_str(&format!("\n{heading}\n"));
        }
        for finding in findings {
            text.push_str(&format!("- {}\n", sanitize(&finding.to_string())));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Imports a long blocklist to `shop.yaml` and `keys.sh` in this folder.
    fn import_blocklist(folder: &Path) -> Result<(), CommandError> {
        let config = folder.join("nginx.conf");
        let lines = "deny 192.0.2.1; ".repeat(1_000);
        let text = format!("server {{ {lines} location / {{ proxy_pass http://app; }} }}");
        fs::write(&config, text).unwrap();
        let command = Command::Nginx {
            common: CommonOptions {
                file: config.display().to_string(),
                save: Some(folder.join("shop.yaml")),
                credentials: Some(folder.join("keys.sh")),
                old_gateway: None,
                whole_segments: false,
            },
            domains: Vec::new(),
        };

        let common = command.common_options();
        let imported = command.translate(common).unwrap();
        common.write(Format::Yaml, &imported)
    }

    #[test]
    fn an_address_list_is_saved_beside_the_document() {
        let folder = tempfile::tempdir().unwrap();
        import_blocklist(folder.path()).unwrap();
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        assert!(read("shop.yaml").contains("shop-deny.txt"));
        assert_eq!(read("shop-deny.txt"), "192.0.2.1\n".repeat(1_000));
    }

    #[test]
    fn nothing_is_written_if_any_of_the_files_exists() {
        for name in ["keys.sh", "shop-deny.txt", "shop.yaml"] {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join(name), "old").unwrap();
            let error = import_blocklist(folder.path()).unwrap_err();
            assert!(error.to_string().contains(name), "{error}");
            // The other file is the config of nginx.
            assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2, "{name}");
        }
    }

    #[test]
    fn an_existing_file_is_never_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("imported.yaml");
        let create = |text: &str| {
            create_new_files(&[NewFile {
                path: file.clone(),
                text,
                mode: 0o600,
            }])
        };
        assert_eq!(create("a"), Ok(()));
        assert_eq!(create("a"), Ok(()));
        assert!(create("b").is_err_and(|error| error.to_string().contains("imported.yaml")));
        assert_eq!(fs::read_to_string(&file).unwrap(), "a");
    }
}
