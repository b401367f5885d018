/**
 * Whether this host needs the DNS forwarder. A container keeps the DNS servers with which it has started, so the
 * forwarder outlasts the setting: until dockerd has restarted without it, and the containers from before have stopped.
 */
import { join } from 'node:path'
import type { Settings } from '../../../core/settings.ts'
import type { DaemonDns } from '../../../driver/engine/daemon-dns.ts'
import type { Scope } from '../../../runtime/scope.ts'
import { StateFile } from '../../../runtime/state-file.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'

/**
 * Returns the file that exists while the forwarder is needed. Its first line names the last run of dockerd with the
 * setting. The second has the servers of that run, if they are known.
 */
export function forwarderFileOf({ runDir }: Pick<Settings, 'runDir'>): string {
  return join(runDir, 'dns-forwarder')
}

/** Follows the settings of dockerd. */
export class ForwarderDemand {
  readonly #file: StateFile
  /** The last run of dockerd with the setting, or undefined if the forwarder is not needed. */
  #instance: string | undefined
  /** The servers with which that run has started. Empty if its file was edited before an agent read it. */
  #inForce = ''

  constructor(scope: Scope, file: string) {
    this.#file = StateFile.ofText(scope, {
      name: 'dns-forwarder-file',
      what: 'the state of the DNS forwarder',
      file,
      load: (text) => {
        if (this.#instance !== undefined) return
        const [instance, inForce = ''] = text?.split('\n') ?? []
        this.#instance = instance
        this.#inForce = inForce
      },
      content: () =>
        this.#instance === undefined ? undefined : `${this.#instance}\n${this.#inForce}\n`,
    })
  }

  /** Records the settings, and returns whether their servers are in force. An edit of another key leaves them so. */
  follow({ servers, instance, isInForce }: DaemonDns): boolean {
    if (!servers.includes(dnsProxyAddress)) return isInForce
    if (instance === undefined) {
      this.#remember(this.#instance ?? '', this.#inForce)
      return isInForce
    }
    const known = instance === this.#instance ? this.#inForce : ''
    this.#remember(instance, isInForce ? servers.join() : known)
    return this.#inForce === servers.join()
  }

  /** `hasOlder` returns whether a running container may have started before a Unix time in milliseconds. */
  async isNeeded(daemon: DaemonDns, hasOlder: (ms: number) => Promise<boolean>): Promise<boolean> {
    const { instance, startedMs } = daemon
    this.follow(daemon)
    // A file that cannot be read may name a run whose containers still need the forwarder.
    if (this.#instance === undefined) return !this.#file.isLoaded
    if (startedMs === undefined || instance === this.#instance) return true
    if (await hasOlder(startedMs)) return true
    this.#instance = undefined
    this.#file.saveNow()
    return false
  }

  #remember(instance: string, inForce: string): void {
    if (instance === this.#instance && inForce === this.#inForce) return
    this.#instance = instance
    this.#inForce = inForce
    this.#file.saveNow()
  }
}
