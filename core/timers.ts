/**
 * The periods that system tests may shorten, as in `MIDONET_TEST_TIMERS=reconcile=2000,grace=1000`.
 * This is not a setting for operators: short periods cost CPU time and weaken the safeguards against
 * wrong deletions. A period that is not named keeps the default of the module that uses it.
 */
import { SettingsError } from './settings.ts'

/** The name of the environment variable. */
export const timersVariable = 'MIDONET_TEST_TIMERS'

const names = [
  /** Between two comparisons with Docker that no event caused. Default 50 s. */
  'reconcile',
  /** How long a difference from Docker must last before it is repaired. Default 3 s. */
  'confirm',
  /** How long the reconciler ignores an object after a driver call for it. Default 20 s. */
  'grace',
  /** How long an orphan that may still carry traffic is pending deletion. Default 3 min. */
  'pendingDeletion',
  /** Between two checks for changes of the host. A full comparison runs after 16 periods. Default 3 s. */
  'gatewayCheck',
  /** The lifetime of the host's etcd lease. Default 10 s. */
  'lease',
  /** How long the unused flow of denied traffic stays in the datapath. Default 30 s. */
  'flowIdle',
  /** How long a learned MAC address outlives its last packet. Default 15 s. */
  'macIdle',
  /** Between two probes of the path to another host. Default 25 s. */
  'pathProbe',
  /** Between two writes of the connection state file. Default 10 s. */
  'stateFile',
  /** Between two searches for problems and repairs to log. Default 5 s. */
  'eventLog',
  /** The shortest time for which a resolved address stays allowed. Default 1 h. */
  'dnsHold',
  /** The lifetime of a host's certificate in a cluster. Default 1 year. */
  'certificate',
  /** How long a voter may be down before it is replaced. Default 10 min. */
  'voterDown',
  /** Between two snapshots of a cluster. Default 1 h. */
  'snapshot',
  /** Between two comparisons of the voters' data by etcd. Default 5 min. */
  'corruptionCheck',
  /** How long the allocation of addresses waits for other hosts after a restore. Default 60 s. */
  'writeBack',
] as const

/** Periods in milliseconds. */
export type Timers = { readonly [Name in (typeof names)[number]]?: number }

const limits = { leastMs: 50, mostMs: 3_600_000 } as const

/** Parses the variable. @throws SettingsError */
export function readTimers(env: Readonly<Record<string, string | undefined>>): Timers {
  const timers: { -readonly [Name in keyof Timers]: number } = {}
  const text = env[timersVariable] ?? ''
  for (const entry of text === '' ? [] : text.split(',')) {
    const invalid = (problem: string) =>
      new SettingsError(`${timersVariable}: ${JSON.stringify(entry)} ${problem}`)
    const [, given, digits] = /^(\w+)=(\d+)$/.exec(entry.trim()) ?? []
    if (given === undefined) throw invalid('is not of the form NAME=MILLISECONDS')
    const name = names.find((name) => name === given)
    if (name === undefined) throw invalid(`names no timer; use ${names.join(', ')}`)
    if (name in timers) throw invalid('repeats a timer; remove one of the entries')
    const ms = Number(digits)
    if (ms < limits.leastMs || ms > limits.mostMs)
      throw invalid(`is out of range; use ${limits.leastMs} to ${limits.mostMs} milliseconds`)
    if (name === 'lease' && ms % 1000 !== 0)
      throw invalid('is not a whole number of seconds, which etcd requires')
    timers[name] = ms
  }
  return timers
}
