// deno-fmt-ignore-file
// Written by `cargo xtask generate` from the OpenAPI document. model/src/api explains the fields.

export * from "./objects.d.ts";

export type AccessLog = boolean | string;

export type AdmittedReport = {
  crashes?: Array<Crash>;
  former?: Array<FormerNode>;
  from_s?: number;
  incomplete?: boolean;
  items: Array<ConsumerRequests>;
  left?: Array<NodeId>;
  lost?: Array<LostNode>;
  restores?: Array<RestoreGap>;
  silent?: Array<NodeId>;
  to_s: number;
  unassigned?: number;
};

export type AttackReport = {
  at_ms: number;
  findings: Array<ReportedFinding>;
  outcome: WafOutcome;
  policy: string;
  request_id: string;
  route: string;
  score: number;
  threshold: number;
};

export type AttackReports = {
  nodes: Record<string, Array<AttackReport>>;
  silent?: Array<NodeId>;
};

export type AuditReport = {
  items: Array<Event>;
};

export type BusiestConsumer = {
  consumer: string;
  requests: number;
};

export type CaCertificate = {
  pem: string;
};

export type CacheReport = {
  nodes: Record<string, CacheUsage>;
  silent?: Array<NodeId>;
};

export type CacheUsage = {
  bytes: number;
  bytes_max: number;
  evictions: number;
  pages: number;
  requests: Record<string, number>;
};

export type Canary = {
  by?: HashKey;
  every?: string;
  steps?: Array<number>;
  upstream: string;
};

export type CanaryState = "running" | "passed" | "failed";

export type CanaryStatus = {
  canary: ResponseCounts;
  left_ms: number | null;
  note: string | null;
  percent: number;
  reason: RolloutReason | null;
  route: string;
  stable: ResponseCounts;
  state: CanaryState;
  upstream: string;
};

export type Candidate = {
  failed?: string;
  index: number;
  is_close: boolean;
  matcher: string;
  route: string;
};

export type ChangeReport = {
  counts: Counts;
  event: Event;
  guard?: GuardReport;
  steps: Array<ObjectChange>;
};

export type ClusterStatus = {
  cluster_id: string | null;
  confirmed_ms: number | null;
  epoch: number;
  feature_level: number;
  freeze?: ConfigFreeze;
  held_back_by?: Array<NodeId>;
  is_busy?: boolean;
  is_electing?: boolean;
  leader: NodeId | null;
  leader_contact_ms: number | null;
  leaving?: Array<NodeId>;
  members: Array<MemberStatus>;
  node_id: NodeId | null;
  quorum: boolean;
  removed?: boolean;
  revision: Revision;
  term: number;
  tolerates: number;
  tolerates_zone?: boolean;
  unconfirmed?: Revision;
};

export type ComparedRoute = {
  after: ComparedSide;
  before: ComparedSide;
  has_lost_requests?: boolean;
  route: string;
  worse?: Worse;
};

export type ComparedSide = {
  client_errors: number;
  errors: number;
  p99_ms?: number;
  requests: number;
};

export type Compose = {
  max?: string | number;
  respond?: ComposedResponse;
  steps: Record<string, Step>;
};

export type ComposedResponse = {
  body?: string;
  headers?: Record<string, string | number | boolean>;
  status?: Status;
};

export type ConcurrencyReportItem = {
  by: string;
  each_node?: boolean;
  elsewhere: number;
  here: number;
  key: string;
  limit: number;
  policy: string | null;
  refused: number;
};

export type ConfigFreeze = {
  by: string;
  reason: string;
  since_ms: number;
};

export type Confirmed = {
  revision: Revision;
};

export type Consumer = {
  aliases?: Array<string>;
  disabled?: boolean;
  groups?: Array<string>;
  labels?: Record<string, string>;
};

export type ConsumerRequests = {
  abandoned: number;
  admitted: number;
  consumer: string;
  failed: number;
  group?: string;
  labels?: Record<string, string>;
  refused: number;
  route?: string;
};

export type Counts = {
  create: number;
  delete: number;
  update: number;
};

export type Crash = {
  from_s: number;
  node_id: NodeId;
  to_s: number;
};

export type Created = {
  id: string;
  lagging?: Array<NodeId>;
  revision: Revision;
};

export type DeregisterResult = {
  pending: Array<string>;
  was_registered: boolean;
};

export type DiffReport = {
  consumers_since?: Revision;
  counts: Counts;
  from: Revision;
  steps: Array<ObjectChange>;
  to: Revision;
};

export type Each = {
  add?: string;
  as?: string;
  in: string;
  max_calls?: number;
  parallel?: number;
};

export type EmptySource = {
  target: string;
  upstream: string;
  why: string;
};

export type Event = {
  address?: string;
  at_ms: number;
  author: string;
  guard?: GuardReport;
  message?: string;
  number: number;
  objects?: Array<Subject>;
  objects_total: number;
  request: string;
  request_id?: string;
  reverted?: Revision;
  revision?: Revision;
  role?: Role;
  team?: string;
  token_id?: string;
  tool: Tool;
};

export type ExplainedCaller = {
  consumer?: string;
  groups?: Array<string>;
  issuer?: string;
  key?: string;
  subject?: string;
};

export type ExplainedPolicy = {
  caller?: ExplainedCaller;
  name: string;
  reason?: string;
  required_by?: string;
  result: PolicyResult;
  status?: number;
  type: string;
  why?: string;
};

export type ExplainedStep = {
  name: string;
  optional: boolean;
  policies: Array<string>;
  request: string;
  requests_max: number;
  upstream: string;
  waits_for: Array<string>;
  writes: boolean;
};

export type Explanation = {
  action?: string;
  candidates: Array<Candidate>;
  candidates_left_out: number;
  drop_reasons?: Record<string, string>;
  dropped_headers?: Array<string>;
  host: string;
  path: string;
  policies?: Array<ExplainedPolicy>;
  reason?: string;
  refused?: string;
  revision: Revision;
  route?: string;
  steps?: Array<ExplainedStep>;
  tcp_route?: string;
};

export type FailedRequest = {
  at_ms: number;
  attempts: Array<RequestAttempt>;
  bytes_in: number;
  bytes_out: number;
  cause?: string;
  client: string;
  consumer?: string;
  duration_ms: number;
  grpc_status?: number;
  method?: string;
  node_id: NodeId;
  other_ids?: Array<string>;
  policy?: string;
  reason?: string;
  request_id: string;
  revision: Revision;
  route?: string;
  status: number;
  upstream?: string;
  url?: string;
};

export type FailedRequests = {
  items: Array<FailedRequest>;
  silent?: Array<NodeId>;
};

export type FileChanges = {
  added: number;
  changed: number;
  deleted: number;
  examples: Array<string>;
  kept_assets?: KeptAssets;
  networks?: NetworkCounts;
};

export type FormerNode = {
  id: NodeId;
  name: string;
};

export type FoundChunks = {
  chunks: Array<string>;
};

export type FoundProblem = {
  about: ProblemSubject;
  clients: string;
  consumer?: string;
  ended_ms?: number;
  impact?: Impact;
  involves?: Array<ProblemSubject>;
  next: string;
  nodes: Array<NodeId>;
  problem: ProblemKind;
  revision?: Revision;
  routes?: Array<string>;
  severity: Severity;
  since_ms: number;
  subject?: string;
  what: string;
};

export type GatewayListener = {
  attached?: boolean;
  hostname?: string;
  listener: Listener;
  namespace?: string;
};

export type GuardReport = {
  message: string;
  reason: RolloutReason | null;
  rows: Array<GuardRow>;
  verdict: GuardVerdict;
};

export type GuardRow = {
  after: ResponseCounts;
  before: ResponseCounts;
  routes: Array<string>;
};

export type GuardVerdict = "reverted" | "passed" | "undecided" | "confirmed";

export type HashKey = "address" | {
  cookie?: string;
  header?: string;
  query?: string;
};

export type HeaderChanges = {
  add?: Record<string, string | number | boolean | {
    prefix?: string;
    secret: string;
  }>;
  remove?: Array<string>;
  set?: Record<string, string | number | boolean | {
    prefix?: string;
    secret: string;
  }>;
};

export type HistoryReport = {
  consumers_since?: Revision;
  items: Array<Event>;
  revision: Revision;
  since: Revision;
  unconfirmed?: UnconfirmedChange;
};

export type Impact = {
  harmed_per_s: number;
  peak: number;
  share: number;
  symptom: RolloutReason;
  usual: number;
};

export type ImportResult = {
  changed: boolean;
  existing_consumers: number;
  existing_keys: number;
  lagging?: Array<NodeId>;
  new_consumers: number;
  new_keys: number;
  revision: Revision;
  revoked_keys: number;
  warnings?: Array<string>;
};

export type JoinResult = {
  cluster_id: string;
  node_id: NodeId;
  restarts: boolean;
  was_member: boolean;
};

export type KeptAssets = {
  count: number;
  keep: string;
};

export type Key = {
  consumer: string;
  digest: string;
  expires_at_s?: number;
  hint: string;
  issued_at_s: number;
  label?: string;
  origin?: KeyOrigin;
  pepper?: number;
  replaced_by?: string;
  replaces?: string;
};

export type KeyOrigin = "created" | "imported" | "rotated" | "self_service";

export type KeyRotation = {
  new_expires_at_s?: number;
  old_expires_at_s: number;
};

export type Kind = "upstream" | "policy" | "group" | "consumer" | "route" | "key" | "certificate" | "tcp_route" | "secret" | "revocation" | "rotating_key" | "schema" | "rule_set" | "sink" | "requirement" | "floating_ip" | "sso" | "registry" | "team" | "site" | "address_list" | "key_import";

export type KubernetesOrigin = {
  created_s: number;
  kind: string;
  listeners: Array<GatewayListener>;
  name: string;
  rule: number;
};

export type LimitReport = {
  in_flight: Array<ConcurrencyReportItem>;
  items: Array<LimitReportItem>;
  keys: number;
  node_id: NodeId;
  nodes: number;
  partitioned: boolean;
};

export type LimitReportItem = {
  admitted: number;
  by: string;
  counts_failures?: boolean;
  counts_tokens?: boolean;
  debt_s?: number;
  each_node?: boolean;
  key: string;
  limit: string | null;
  nodes: Array<NodeCount>;
  per: string;
  policy: string | null;
  refused: number;
  remaining: number;
  requests: number;
};

export type ListedBlock = {
  by: string;
  network: string;
  reason: string;
  since_ms: number;
  until_ms?: number;
};

export type ListedDrain = {
  target: string;
  upstream: string;
};

export type ListedFile = {
  bytes: number;
  chunks: Array<string>;
};

export type ListedFiles = {
  digest: string;
  files: Record<string, ListedFile>;
};

export type ListedMaintenance = {
  by: string;
  except: Array<string>;
  host?: string;
  page_bytes: number;
  reason: string;
  retry_after_s: number;
  route?: string;
  since_ms: number;
  team?: string;
};

export type Listener = "proxy" | "proxy-tls";

export type LoginProvider = {
  authorization_url?: string;
  client_id: string;
  name: string;
  redirect_uri?: string;
  scopes: Array<string>;
};

export type LoginProviders = {
  providers: Array<LoginProvider>;
};

export type LossCause = "change" | "overlap" | "bypass";

export type LossKind = "policy" | "refusal" | "members" | "mtls" | "unknown";

export type LostNode = {
  from_s: number;
  node_id: NodeId;
};

export type Match = {
  headers?: Record<string, ValueMatch>;
  listener?: Listener;
  methods?: Array<string>;
  path?: PathMatch;
  port?: number;
  query?: Record<string, ValueMatch>;
  scheme?: Scheme;
};

export type MemberStatus = {
  address: string;
  admin: string;
  applied: Revision | null;
  certificate_expires_at_ms: number | null;
  feature_level: number | null;
  floating_ips: Array<string>;
  health: string;
  id: NodeId;
  installed: Revision | null;
  lag: number | null;
  last_contact_ms: number | null;
  name: string;
  phase: string;
  problem?: string;
  role: string;
  round_trip_ms: number | null;
  transfer?: TransferStatus;
  version: string;
  zone?: string;
};

export type Mirror = {
  percent?: number;
  request?: MirrorChanges;
  upstream: string;
};

export type MirrorChanges = {
  headers?: HeaderChanges;
};

export type MissingChunks = {
  digests: Array<string>;
};

export type NamedSwitch = {
  name: string;
  was_on: boolean;
};

export type NetworkCounts = {
  after: number;
  before: number;
};

export type NewAdminToken = {
  id: string;
  token: string;
};

export type NewCluster = {
  admin: string;
  admin_token: string;
  ca_certificate: string;
  cluster_id: string;
  join_address: string;
  join_token: string;
  node_id: NodeId;
};

export type NewJoinToken = {
  address: string;
  data: string;
  expires_at_ms: number;
  id: string;
  token: string;
};

export type NewKey = {
  id: string;
  key?: string;
  lagging?: Array<NodeId>;
  revision: Revision;
  rotation?: KeyRotation;
  warnings?: Array<string>;
};

export type NewLogin = {
  expires_at_ms: number;
  label: string;
  role: Role;
  token: string;
};

export type NodeCount = {
  admitted: number;
  node_id: NodeId;
};

export type NodeId = number;

export type NotStored = {
  reason: string;
  why: string;
};

export type Object = {
  changed: Revision;
  created: Revision;
  kind: Kind;
  name: string;
  partly_required?: Array<string>;
  required_policies?: Array<string>;
  spec: unknown;
  team?: string;
  traffic?: TrafficRow;
};

export type ObjectChange = {
  after?: unknown;
  before?: unknown;
  files?: FileChanges;
  kind: Kind;
  name: string;
  verb: Verb;
};

export type Objects = {
  items: Array<Object>;
  next?: string;
  revision: Revision;
  silent?: Array<NodeId>;
  total: number;
};

export type OpenChange = {
  author: string;
  guard_ms: number | null;
  left_ms: number;
  message: string;
  node: string | null;
  note: string | null;
  objects: Array<string>;
  phase: RolloutPhase;
  revision: Revision;
  rows: Array<GuardRow>;
};

export type PathMatch = {
  exact?: string;
  prefix?: string;
  regex?: string;
  template?: string;
};

export type PathRewrite = {
  full?: string;
  prefix?: string;
};

export type PolicyCounts = {
  admitted: number;
  reasons: Record<string, number>;
  refused: number;
  would_refuse: number;
};

export type PolicyResult = "passes" | "refuses" | "would_refuse" | "answers" | "not_checked" | "not_reached";

export type PolicyStatsReport = {
  policies: Record<string, PolicyCounts>;
  silent?: Array<NodeId>;
};

export type ProbeResult = {
  status: string;
};

export type ProblemKind = "NoQuorum" | "NodeDown" | "NodeCrashed" | "DiskFault" | "ConfigStuck" | "FileBroken" | "FilesDamaged" | "FloatingIpDown" | "FloatingIpAtRisk" | "NameUnresolved" | "TargetsOut" | "TargetsHeld" | "ProviderDown" | "RegistryDown" | "ErrorsUp" | "LimitRefuses" | "UnsafeTraffic" | "RouteBypassed" | "CanaryFailed" | "CanaryWaits" | "LimitsCutOff" | "LimitKeysFull" | "SinkBehind" | "HandshakesFail" | "CertificateEnds" | "FewVoters" | "BackupFailed" | "DiskFull" | "DiskSlow" | "FewFiles" | "ClockOff" | "SettingsDiffer" | "Other";

export type ProblemReport = {
  checks: number;
  nodes: Array<NodeId>;
  notes?: Array<string>;
  problems: Array<FoundProblem>;
  silent?: Array<NodeId>;
};

export type ProblemSubject = {
  type: "none";
} | {
  type: "cluster";
} | {
  id: NodeId;
  type: "node";
} | {
  name: string;
  type: "named_node";
} | {
  kind: string;
  name: string;
  type: "object";
} | {
  names: Array<string>;
  type: "routes";
} | {
  path: string;
  type: "path";
} | {
  revision: Revision;
  type: "revision";
} | {
  name: string;
  type: "reason";
} | {
  name: string;
  type: "external";
} | {
  type: "other";
};

export type PurgeResult = {
  lagging?: Array<NodeId>;
  number: number;
};

export type Quantiles = {
  p50: number;
  p95: number;
  p99: number;
};

export type QuotaGaps = {
  crashes: Array<Crash>;
  has_unlisted_keys: boolean;
  has_unnamed_keys: boolean;
  silent: Array<NodeId>;
};

export type QuotaReport = {
  gaps: QuotaGaps;
  items: Array<QuotaReportItem>;
  keys: number;
};

export type QuotaReportItem = {
  by: string;
  counts_tokens?: boolean;
  ends_at_s: number;
  key: string;
  limit?: string;
  nodes: Array<NodeCount>;
  over?: boolean;
  policy: string;
  previous?: number;
  replicated: number;
  requests: number;
  used: number;
};

export type ReasonHelp = {
  code: string;
  meaning: string;
  next: string;
  reason: string;
};

export type ReasonHelpList = {
  items: Array<ReasonHelp>;
};

export type ReconnectResult = {
  reached: Array<NodeId>;
};

export type Redirect = {
  host?: string;
  path?: PathRewrite;
  port?: number;
  scheme?: Scheme;
  status?: 301 | 302 | 303 | 307 | 308;
};

export type RefusalReport = {
  items: Array<RefusedAttempt>;
  silent?: Array<NodeId>;
};

export type RefusedAttempt = {
  address?: string;
  at_ms: number;
  author?: string;
  guard?: GuardReport;
  message?: string;
  node_id?: NodeId;
  reason: string;
  request: string;
  request_id?: string;
  reverted?: Revision;
  role?: Role;
  team?: string;
  token_id?: string;
  tool: Tool;
};

export type RegisterResult = {
  ttl: string;
};

export type RenewalStatus = {
  error?: string;
  fingerprint: string;
  pending: boolean;
  processing?: boolean;
  wait_s: number;
};

export type ReportedFinding = {
  has_macros?: boolean;
  matched: string;
  message: string;
  rule: number;
  score: number;
  target: string;
  value: string;
};

export type RequestAttempt = {
  duration_ms: number;
  reason?: string;
  start_ms: number;
  status?: number;
  step?: string;
  target?: string;
  upstream: string;
};

export type RequestChanges = {
  headers?: HeaderChanges;
  host?: string;
  path?: PathRewrite;
  query?: {
    add?: Record<string, string | number | boolean | {
      prefix?: string;
      secret: string;
    }>;
    remove?: Array<string>;
    set?: Record<string, string | number | boolean | {
      prefix?: string;
      secret: string;
    }>;
  };
};

export type Reroute = {
  examples: Array<string>;
  from: string | null;
  is_upper_bound?: boolean;
  samples: number;
  share: number;
  to: string | null;
};

export type ResetKey = {
  by: string;
  limit?: string;
  policy: string;
};

export type ResetResult = {
  items: Array<ResetKey>;
  keys: number;
  lagging?: Array<NodeId>;
};

export type Respond = {
  body?: string;
  headers?: Record<string, string>;
  status: number;
};

export type ResponseChanges = {
  headers?: ResponseHeaderChanges;
  public_urls?: boolean;
};

export type ResponseCounts = {
  client_errors: number;
  errors: number;
  redirects: number;
  requests: number;
  seconds: number;
  slow: number;
};

export type ResponseHeaderChanges = {
  add?: Record<string, string | number | boolean>;
  remove?: Array<string>;
  set?: Record<string, string | number | boolean>;
};

export type RestoreGap = {
  from_s: number;
  to_s: number;
};

export type Revision = number;

export type Role = "registrar" | "viewer" | "operator" | "admin";

export type RolloutPhase = "one_node" | "all_nodes";

export type RolloutReason = "errors" | "client_errors" | "redirects" | "slow" | "node" | "person";

export type RolloutStatus = {
  canaries: Array<CanaryStatus>;
  change: OpenChange | null;
  default_guard: {
    duration: string;
    one_node_first: boolean;
  } | null;
};

export type RotateSecretsResult = {
  ca_certificate: string;
  keeps_counts: boolean;
  members: Record<string, string>;
  remaining: Array<StoredSecrets>;
  waiting: Array<NodeId>;
  was_node_removed: boolean;
};

export type Route = {
  access_log?: AccessLog;
  canary?: Canary;
  compose?: Compose;
  hosts?: Array<string>;
  https_redirect?: boolean;
  kubernetes?: KubernetesOrigin;
  labels?: Record<string, string>;
  match?: Array<Match>;
  mirror?: Array<Mirror>;
  policies?: Array<string>;
  raw_path?: boolean;
  redirect?: Redirect;
  request?: RequestChanges;
  respond?: Respond;
  response?: ResponseChanges;
  site?: string;
  timeout?: RouteTimeout;
  upstream?: string;
  upstreams?: Array<SplitUpstream>;
};

export type RouteTimeout = {
  attempt?: string;
  request?: string;
};

export type Scheme = "http" | "https";

export type Session = {
  closed_operations?: Array<string>;
  context?: string;
  has_cookie: boolean;
  name: string;
  role: Role;
  team?: string;
};

export type Severity = "critical" | "warning";

export type SinkTestResult = {
  error?: string;
};

export type SplitUpstream = {
  request?: RequestChanges;
  respond?: Respond;
  response?: ResponseChanges;
  upstream?: string;
  weight?: number;
  when?: string;
};

export type Status = number | string;

export type Step = {
  after?: Array<string>;
  body?: string;
  default?: unknown;
  each?: Each;
  headers?: Record<string, string | number | boolean | {
    prefix?: string;
    secret: string;
  }>;
  method?: string;
  optional?: boolean;
  pass_errors?: boolean;
  path?: string;
  pick?: Array<string>;
  policies?: Array<string>;
  query?: Record<string, string | number | boolean | {
    prefix?: string;
    secret: string;
  }>;
  safe?: boolean;
  send?: Array<string>;
  timeout?: string;
  upstream: string;
  when?: string;
};

export type StoredPage = {
  not_stored?: NotStored;
  route: string;
  url: string;
  variants: Array<StoredVariant>;
};

export type StoredPages = {
  nodes: Record<string, Array<StoredPage>>;
  silent?: Array<NodeId>;
};

export type StoredSecrets = {
  count: number;
  kind: string;
  names?: Array<string>;
};

export type StoredVariant = {
  age_s: number;
  bytes: number;
  decided_by: string;
  fresh_for_s: number;
  is_public: boolean;
  is_purged: boolean;
  status: number;
  tags: Array<string>;
  vary: Array<string>;
};

export type Subject = {
  consumer?: string;
  kind: string;
  name: string;
  verb?: Verb;
};

export type SuggestedException = {
  descriptions?: Record<string, string>;
  policy: string;
  requests: number;
  rules: Array<number>;
  target: string;
};

export type SuggestedExceptions = {
  items: Array<SuggestedException>;
  silent?: Array<NodeId>;
};

export type SwitchList = {
  blocks: Array<ListedBlock>;
  consumers: Array<string>;
  drains: Array<ListedDrain>;
  maintenances: Array<ListedMaintenance>;
};

export type SwitchResult = {
  items: Array<NamedSwitch>;
  lagging?: Array<NodeId>;
  warnings?: Array<string>;
};

export type TargetCheckResult = {
  age_ms: number;
  healthy: boolean;
  node_id: NodeId;
};

export type TargetHealth = {
  address: string | null;
  back_in_ms?: number;
  checked: boolean;
  drain?: string;
  failures: number;
  found?: Array<TargetCheckResult>;
  nodes?: Array<TargetOnNode>;
  open_requests: number;
  source: string;
  state: string;
  summary: string;
  target: string;
  upstream: string;
  weight: number;
  why?: string;
  zone: string | null;
};

export type TargetHealthReport = {
  empty?: Array<EmptySource>;
  items: Array<TargetHealth>;
  out: number;
  silent?: Array<NodeId>;
  targets: number;
};

export type TargetOnNode = {
  has_drain: boolean;
  node_id: NodeId;
  open_requests: number;
  state: string;
};

export type TcpCandidate = {
  failed?: string;
  host: string;
  route: string;
};

export type TcpExplanation = {
  action: string;
  candidates: Array<TcpCandidate>;
  candidates_left_out: number;
  has_listener: boolean;
  host?: string;
  listener: string;
  reads_hello: boolean;
  revision: Revision;
  route?: string;
};

export type Team = {
  namespaces?: Array<string>;
  owns?: Array<string>;
  targets?: Array<string>;
  uses?: TeamUses;
};

export type TeamUses = {
  groups?: Array<string>;
  policies?: Array<string>;
  upstreams?: Array<string>;
};

export type TokenInfo = {
  expires_at_ms?: number;
  id: string;
  label?: string;
  role?: Role;
  team?: string;
  upstream?: string;
  uses_left?: number;
};

export type TokenInfoList = {
  items: Array<TokenInfo>;
};

export type Tool = "gwctl" | "console" | "api" | "cluster";

export type TrafficComparison = {
  installed_s: number;
  revision: Revision;
  routes: Array<ComparedRoute>;
  silent?: Array<NodeId>;
  together_with?: Array<Revision>;
};

export type TrafficPoint = {
  client_errors: number;
  errors: number;
  from_s: number;
  ms?: Quantiles;
  requests: number;
};

export type TrafficReport = {
  by: string;
  former?: Array<FormerNode>;
  from_s: number;
  left?: Array<NodeId>;
  more?: number;
  nodes: Array<NodeId>;
  restores?: Array<RestoreGap>;
  rows: Array<TrafficRow>;
  silent?: Array<NodeId>;
  to_s: number;
  total: TrafficTotal;
};

export type TrafficRow = {
  average_ms?: number;
  busiest?: BusiestConsumer;
  bytes?: number;
  client_errors?: number;
  cost?: number;
  errors?: number;
  keys: Array<string>;
  last_s?: number;
  ms?: Quantiles;
  refused?: number;
  requests: number;
};

export type TrafficSeries = {
  from_s: number;
  installs: Array<[Revision, number]>;
  points: Array<TrafficPoint>;
  silent?: Array<NodeId>;
  step_s: number;
  to_s: number;
};

export type TrafficTotal = {
  bytes: number;
  client_errors: number;
  cost?: number;
  errors: number;
  ms?: Quantiles;
  requests: number;
};

export type TransferKind = "changes" | "snapshot";

export type TransferResult = {
  leader: NodeId;
};

export type TransferStatus = {
  done_bytes: number;
  kind: TransferKind;
  total_bytes: number;
};

export type Trial = {
  calls: Array<TrialCall>;
  cause?: string;
  file?: string;
  policy?: string;
  problems?: Array<string>;
  reason?: string;
  response: TrialMessage;
  route?: string;
};

export type TrialCall = {
  duration_ms: number;
  received?: TrialMessage;
  sent: TrialMessage;
  source: TrialSource;
  step?: string;
  target: string;
  upstream: string;
};

export type TrialMessage = {
  body: string;
  body_bytes: number;
  headers: Array<[string, string]>;
  status?: number;
};

export type TrialSource = "target" | "request" | "not_sent";

export type UnconfirmedChange = {
  author: string;
  left_ms: number;
  revision: Revision;
};

export type UndrainResult = {
  was_drained: boolean;
};

export type Unprotected = {
  advice?: string;
  cause: LossCause;
  certificate?: string;
  examples: Array<string>;
  from: string;
  kind: LossKind;
  message?: string;
  policies: Array<string>;
  share: number;
  to: string;
};

export type UnusedRoutes = {
  from_s: number;
  routes: Array<string>;
  silent?: Array<NodeId>;
};

export type ValueMatch = {
  exact?: string;
  present?: boolean;
  regex?: string;
};

export type Verb = "create" | "update" | "delete";

export type WafOutcome = "passed" | "refused" | "would_refuse";

export type Worse = {
  client_errors?: {
    from: number;
    to: number;
  };
  errors?: {
    from: number;
    to: number;
  };
  redirects?: {
    from: number;
    to: number;
  };
  slower?: {
    from_ms: number;
    to_ms: number;
  };
};

export type WriteResult = {
  changed: boolean;
  counts: Counts;
  guarded?: boolean;
  lagging?: Array<NodeId>;
  reroutes?: Array<Reroute>;
  revision: Revision;
  steps?: Array<ObjectChange>;
  unprotect?: Array<string>;
  unprotected?: Array<Unprotected>;
  warnings?: Array<string>;
};

export type stringList = {
  items: Array<string>;
};
