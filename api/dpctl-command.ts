/** The subcommands of `midonet dpctl`. */
export const dpctlCommands = [
  'show',
  'dump-flows',
  'dump-ports',
  'dump-meters',
  'dump-conntrack',
  'add-flow',
  'del-flow',
  'add-meter',
  'del-meter',
  'add-if',
  'del-if',
] as const
/** A subcommand of `midonet dpctl`. */
export type DpctlCommand = (typeof dpctlCommands)[number]
