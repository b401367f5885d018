/** The fields of the catalog that decide whether a problem shows. A code without an entry always shows at once. */
import type { ProblemCode } from './index.ts'

interface Visibility {
  /** The problem shows once checks that are this far apart have found it. */
  readonly delayMs?: number
  /** The problems of which this one is a consequence. */
  readonly suppressedBy?: readonly ProblemCode[]
}

const storeFailures = [
  'store-unavailable',
  'store-unreachable',
  'store-write-failed',
  'etcd-quota-exceeded',
] as const

/** Beside one of these, all other problems are consequences, and their remedies do not work. */
const soleCauses: readonly ProblemCode[] = [
  'cluster-copy',
  'cluster-address-lost',
  'host-removed',
  'cluster-revoked',
]

const visibilities: { readonly [Code in ProblemCode]?: Visibility } = {
  // Most tasks write to the store, and a single failure is often a race with a container that stops.
  'task-failed': { delayMs: 500, suppressedBy: storeFailures },
  'file-write-failed': { suppressedBy: ['store-write-failed', 'replica-write-failed'] },
  // The lease outlasts a leader election, during which renewals fail.
  'store-lease-failed': { delayMs: 10_000, suppressedBy: storeFailures },
  // The remedies of these need a quorum, and a host that is off cannot answer a probe.
  'cluster-voter-down': { suppressedBy: ['cluster-no-quorum'] },
  'host-unreachable': { suppressedBy: ['cluster-no-quorum'] },
  'cluster-tunnel-down': { suppressedBy: ['cluster-no-quorum', 'store-unreachable'] },
  'tunnel-interface-failed': { suppressedBy: ['tunnel-port-of-swarm'] },
  // Its remedy would cut one host off from the others that do not encrypt.
  'encryption-required': { suppressedBy: ['encryption-not-chosen'] },
  'encryption-peer-without-key': { suppressedBy: ['encryption-not-chosen'] },
  'cluster-own-etcd-down': { suppressedBy: ['cluster-etcd-failed'] },
  'cluster-no-tunnel': {
    suppressedBy: [
      'underlay-address-missing',
      'underlay-address-taken',
      'encryption-failed',
      'encryption-unsupported',
      'encryption-required',
      'encryption-peer-without-key',
    ],
  },
  // A first failure usually means that the container has just stopped.
  'dns-server-failed': { delayMs: 200 },
  'docker-not-responding': { suppressedBy: ['docker-sync-failed'] },
  // Docker cannot inspect a container while it starts or stops.
  'docker-inspection-failed': { delayMs: 900, suppressedBy: ['docker-sync-failed'] },
  'options-pending': { delayMs: 15_000 },
  'label-pending': { delayMs: 15_000 },
  // The paused removal of uplinks has the same cause, and confirming it would only do more harm.
  'store-networks-missing': { suppressedBy: ['networks-not-in-store'] },
}

/** Returns how long a problem must persist before it shows. */
export function delayMsOf(code: ProblemCode): number {
  return visibilities[code]?.delayMs ?? 0
}

/** Returns whether a problem is a consequence of one of the present problems. */
export function isSuppressed(code: ProblemCode, present: ReadonlySet<ProblemCode>): boolean {
  const cause = soleCauses.find((cause) => present.has(cause))
  if (cause !== undefined) return code !== cause
  return visibilities[code]?.suppressedBy?.some((cause) => present.has(cause)) ?? false
}
