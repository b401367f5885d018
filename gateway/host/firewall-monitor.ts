/** Detection of changes to the host's firewalls, which runs no command. */
import type { RulesetEvent, RulesetMonitor } from '../../datapath/link.ts'
import { monitorRuleset } from '../../datapath/linux/nftables-monitor.ts'
import type { CommandResult, KernelSettings, Run } from './exec.ts'
import { tableName } from './table.ts'

/** Subscribes to the transactions of nftables. */
export type MonitorRuleset = (listener: (event: RulesetEvent) => void) => RulesetMonitor

/** The transactions of this process's network namespace. */
export const kernelRuleset: MonitorRuleset = monitorRuleset

/** Counts the changes of MidoNet's table, and of all other tables of nftables and iptables. */
export class FirewallMonitor {
  readonly #monitor: RulesetMonitor
  readonly #settings: KernelSettings
  readonly #run: Run
  #ownCommits = 0
  #otherChanges = 0
  #legacy = ''

  constructor(monitor: MonitorRuleset, settings: KernelSettings, run: Run) {
    this.#settings = settings
    this.#run = run
    this.#monitor = monitor((event) => {
      // One more than the agent's own transaction could account for.
      if (event.kind === 'lost') this.#ownCommits += 2
      else if (event.tables.has(tableName)) this.#ownCommits++
      if (event.kind === 'lost' || event.tables.size > Number(event.tables.has(tableName)))
        this.#otherChanges++
    })
  }

  /** Returns the number of transactions of any process that have changed MidoNet's table. */
  readonly countOwnCommits = (): number => {
    this.#monitor.poll()
    return this.#ownCommits
  }

  /** Runs a command that reads other firewalls. A failure that may pass changes the version, so it is tried again. */
  readonly run: Run = async (command, args, input) => {
    const result = await this.#run(command, args, input)
    if (isTransient(result)) this.#otherChanges++
    return result
  }

  /** Returns a number that changes whenever another table may have changed. */
  readVersion(): number {
    this.#monitor.poll()
    const legacy = this.#settings.digestLegacyTables()
    if (legacy !== this.#legacy) this.#otherChanges++
    this.#legacy = legacy
    return this.#otherChanges
  }

  /** Changes the version, so that the other tables are read again. */
  invalidate(): void {
    this.#otherChanges++
  }

  close(): void {
    this.#monitor.close()
  }
}

/** iptables exits with 4 if it lacks a resource, such as its lock. */
function isTransient({ code, signal, stderr }: CommandResult): boolean {
  return signal !== undefined || code === 4 || stderr.startsWith('spawn ')
}
