//! Query parameters of operations.

/// Name, type and description of a query parameter.
pub(super) type Parameter = (&'static str, &'static str, &'static str);

const PRETTY: Parameter = ("pretty", "string", "If 'true', then the output is pretty printed.");
const DRY_RUN: Parameter = ("dryRun", "string", "'All': everything is done but the change is not kept.");
const FIELD_MANAGER: Parameter = ("fieldManager", "string", "The name of the actor that makes the change.");
const FIELD_VALIDATION: Parameter =
    ("fieldValidation", "string", "What becomes of unknown and duplicate fields: Ignore, Warn or Strict.");

const RESOURCE_VERSION: Parameter =
    ("resourceVersion", "string", "How old the response may be, or where a watch begins.");

/// The query parameters of an action on a resource or subresource. As in Kubernetes, those of custom
/// resources differ. Their order sets the order of arguments in generated clients.
pub(super) fn of(action: &str, subresource: &str, is_custom: bool) -> Vec<Parameter> {
    let mut parameters = vec![PRETTY];
    match action {
        "post" | "put" => parameters.extend([DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION]),
        "patch" => {
            parameters.extend([DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION]);
            parameters.push(("force", "boolean", "Takes fields from other managers (apply patches only)."));
        }
        "delete" => parameters.extend(DELETE),
        "deletecollection" if !is_custom => {
            parameters.extend(DELETE);
            parameters.extend(LIST);
        }
        "list" | "deletecollection" => {
            parameters.extend(LIST);
            parameters.extend(WATCH);
        }
        "get" if subresource == "log" => parameters.extend(LOG),
        "get" if is_custom => parameters.push(RESOURCE_VERSION),
        _ => {}
    }
    parameters
}

const DELETE: [Parameter; 5] = [
    DRY_RUN,
    ("gracePeriodSeconds", "integer", "Seconds before the object is deleted; 0 deletes it at once."),
    ("propagationPolicy", "string", "What becomes of dependents: Orphan, Background or Foreground."),
    ("orphanDependents", "boolean", "Deprecated: use propagationPolicy."),
    (
        "ignoreStoreReadErrorWithClusterBreakingPotential",
        "boolean",
        "Deletes an object that does not decode, whatever waits for it.",
    ),
];

const LIST: [Parameter; 9] = [
    ("continue", "string", "Where an earlier list stopped, as it said itself."),
    ("fieldSelector", "string", "Restricts the objects by their fields."),
    ("labelSelector", "string", "Restricts the objects by their labels."),
    ("limit", "integer", "How many objects to return at most; the rest follows by `continue`."),
    RESOURCE_VERSION,
    ("resourceVersionMatch", "string", "How resourceVersion is applied: NotOlderThan or Exact."),
    ("sendInitialEvents", "boolean", "Begins a watch with the objects that exist."),
    ("shardSelector", "string", "Has no effect: the feature ShardedListAndWatch is off."),
    ("timeoutSeconds", "integer", "Ends the call after so long."),
];

const WATCH: [Parameter; 2] = [
    ("allowWatchBookmarks", "boolean", "Requests BOOKMARK events."),
    ("watch", "boolean", "Returns changes as they happen, as a stream."),
];

const LOG: [Parameter; 9] = [
    ("container", "string", "The container; the only one where there is one."),
    ("follow", "boolean", "Goes on with what is written from now on."),
    ("insecureSkipTLSVerifyBackend", "boolean", "Whether the node may show any certificate."),
    ("limitBytes", "integer", "How many bytes to return at most."),
    ("previous", "boolean", "Returns the log of the container's last run."),
    ("sinceSeconds", "integer", "How old, in seconds, the first line may be."),
    ("stream", "string", "Which output: All, Stdout or Stderr."),
    ("tailLines", "integer", "How many lines from the end to return."),
    ("timestamps", "boolean", "Begins each line with its time."),
];
