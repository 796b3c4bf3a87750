// The types that depend on the kind of an object, which the OpenAPI document can't express.

import type * as Api from "./types.d.ts";

/** An object whose fields are a `Spec`. */
export type Item<Spec = object> = Omit<Api.Object, "spec"> & { spec: Spec };

/** A page of such objects. */
export type Items<Spec = object> = Omit<Api.Objects, "items"> & { items: Item<Spec>[] };

/** A key as the admin API shows it. */
export type ShownKey = Omit<Api.Key, "digest"> & { last_used_s?: number; unused_since_s?: number };

/** A certificate as the admin API shows it. */
export type ShownCertificate = {
  hosts?: string[];
  default?: boolean;
  acme?: object;
  leaf?: { subject: string; issuer: string; hosts: string[]; not_before_s: number; not_after_s: number };
};

/** A schema, a rule set or an address list as the admin API shows it: the size of each file in bytes. */
export type ShownFiles = { files: Record<string, number>; networks?: number };

/** A site as the admin API shows it, with the number of its files and their total size. */
export type ShownSite = { digest: string; file_count: number; bytes: number };

/** The parts of a JSON schema that the console reads. */
export type JsonSchema = {
  $ref?: string;
  const?: unknown;
  default?: unknown;
  description?: string;
  required?: string[];
  properties?: Record<string, JsonSchema>;
  allOf?: { if: JsonSchema; then: JsonSchema }[];
  defaultSnippets?: { label: string; description?: string; body: { type?: string } }[];
};

/** The fields of objects, by the plural of their kind. */
export interface Specs {
  routes: Api.Route;
  consumers: Api.Consumer;
  keys: ShownKey;
  policies: { type: string; [field: string]: unknown };
  upstreams: object;
  groups: object;
  tcp_routes: object;
  sinks: object;
  requirements: object;
  floating_ips: object;
  registries: object;
  teams: Api.Team;
  certificates: ShownCertificate;
  secrets: object;
  schemas: ShownFiles;
  rule_sets: ShownFiles;
  sites: ShownSite;
  address_lists: ShownFiles;
  revocations: object;
}
