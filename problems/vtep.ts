/** Problems of hardware VTEPs. */
import type { Catalog, Failure } from './catalog.ts'

interface Switch {
  readonly vtep: string
}

/** The catalog of VTEP problems. */
export const vtepProblems = {
  'vtep-no-controller': (p: Switch) =>
    `switch ${p.vtep}: no host controls it; add a host to its tunnel zone, or run midonet status on a ` +
    'host in that zone',
  'vtep-connecting': (p: Switch) => `switch ${p.vtep}: it has not responded yet`,
  'vtep-not-connected': (p: Switch & { address: string; manager: string }) =>
    `switch ${p.vtep}: it has not connected from ${p.address}; set its manager to ${p.manager}`,
  'vtep-connection-failed': (p: Switch & Failure) =>
    `switch ${p.vtep}: no connection (${p.reason}); check its address and port, and that its OVSDB ` +
    'server is running',
  'vtep-paused': (p: Switch) =>
    `switch ${p.vtep}: its tables are not updated until the store is available again`,
  'vtep-locked': (p: Switch) =>
    `switch ${p.vtep}: another controller holds its lock; stop that controller. Switches in one ` +
    'database must be in the same tunnel zone',
  // The controlling host stores these as text in `vtepState.problems`, where hosts of any version read them.
  'vtep-degraded': (p: Switch & Failure) => `switch ${p.vtep}: ${p.reason}`,
} satisfies Catalog
