// The types that depend on the kind of an object, which the OpenAPI document can't express.

import type * as Api from "./types.d.ts";

/** An object whose fields are a `Spec`. */
export type Item<Spec = object> = Omit<Api.Object, "spec"> & { spec: Spec };

/** A page of such objects. */
export type Items<Spec = object> = Omit<Api.Objects, "items"> & { items: Item<Spec>[] };

/** A key as the admin API shows it. */
export type ShownKey = Omit<Api.Key, "digest"> & { last_used_s?: number; unused_since_s?: number };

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
  certificates: object;
}
