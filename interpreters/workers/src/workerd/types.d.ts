// The data that the command line, the sidecar and workerd pass to each other.

export interface Binding {
  name: string;
  kind: string;
  target: string;
  delay: number | null;
  rate: { limit: number; period: number } | null;
}

/** `WorkerdBindings` of the command line. */
export interface WorkerdBindings {
  classes: { name: string; key: string; hasSql: boolean }[];
  workflows: { name: string; className: string; settings: object }[];
  /** These three have the names of bindings as their keys. */
  objectBindings: Record<string, string>;
  workflowBindings: Record<string, string>;
  entrypointBindings: Record<string, string>;
}

/** `AdapterConfig` of the command line. */
export interface AdapterConfig {
  bindings: Binding[];
  compatibilityDate: string | null;
  compatibilityFlags: string[];
  workerd: WorkerdBindings;
}

/** `Launch` of the command line: the files and directories of one workerd process. */
export interface Launch {
  /** The newest compatibility date that this workerd has. */
  newestDate: string;
  wasmModules: string[];
  assets: { path: string; config: object } | null;
  objectsDir: string;
  cacheDir: string;
}
