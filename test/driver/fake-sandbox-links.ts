/** The interfaces of other drivers in the namespaces of containers, in memory. */
import type { SandboxLinks } from '../../driver/container/sandbox-links.ts'
import type { InterfaceAddresses } from '../../driver/engine/docker.ts'

export class FakeSandboxLinks implements SandboxLinks {
  /** Whether each interface is open, by the path of its namespace and its MAC address. */
  readonly sandboxes = new Map<string, Map<string, boolean>>()

  list(): readonly string[] {
    return [...this.sandboxes.keys()]
  }

  close(sandbox: string, { mac }: InterfaceAddresses) {
    return this.#set(sandbox, mac, false) ? { hasDefaultRoute: false } : undefined
  }

  open(sandbox: string, { mac }: InterfaceAddresses): void {
    this.#set(sandbox, mac, true)
  }

  #set(sandbox: string, mac: string, isOpen: boolean): boolean {
    const links = this.sandboxes.get(sandbox)
    return links?.has(mac) === true && links.set(mac, isOpen) !== undefined
  }
}
