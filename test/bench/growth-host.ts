/** An agent without a Docker Engine for the growth benchmarks, with Docker's and CNI's calls and its CPU time. */

import { createHash } from 'node:crypto'
import { statSync, writeFileSync } from 'node:fs'
import { inNamespace } from '../../datapath/linux/namespace.ts'
import { Engine, EngineError } from '../lab/engine.ts'
import { Usage } from '../lab/usage.ts'
import { send } from '../socket-request.ts'

const idOf = (name: string) => createHash('sha256').update(name).digest('hex')

export class GrowthHost {
  readonly #engine: Engine

  constructor(engine: Engine) {
    this.#engine = engine
  }

  /** Runs `work` on a new machine, and removes the machine. */
  static async use<T>(work: (host: GrowthHost) => Promise<T>): Promise<T> {
    const engine = await Engine.open()
    try {
      await engine.startAgent()
      return await work(new GrowthHost(engine))
    } catch (error) {
      console.error(engine.log('node'))
      throw error
    } finally {
      await engine.close()
    }
  }

  get agent(): Usage {
    return Usage.ofAgent(this.#engine)
  }

  /** Waits until the gateway and the datapath reflect the store. */
  async settle(): Promise<void> {
    await this.#cni({ command: 'STATUS', network: 'any', config: {} })
  }

  async sh(script: string): Promise<void> {
    const { code, stderr } = await this.#engine.run('sh', '-ec', script)
    if (code !== 0) throw new EngineError(`${script}: ${stderr}`)
  }

  /** Creates network namespaces that stand for containers. */
  async addNamespaces(names: readonly string[]): Promise<void> {
    await this.sh(`printf 'netns add %s\\n' ${names.join(' ')} | ip -batch -`)
    // Docker does the same on networks without IPv6.
    for (const name of names)
      this.inside(name, () => writeFileSync('/proc/sys/net/ipv6/conf/default/disable_ipv6', '1'))
  }

  /** Returns the path of a namespace for this process. */
  namespaceOf(name: string): string {
    return this.#outer(`/run/netns/${name}`)
  }

  /** Runs synchronous work in a network namespace of the machine. */
  inside<T>(name: string, work: () => T): T {
    return inNamespace(this.namespaceOf(name), work)
  }

  /** Creates a security group whose members may connect to each other. */
  addGroup(id: string): Promise<void> {
    const rule = {
      chain: id,
      position: 1,
      condition: { srcGroup: { is: id } },
      action: { kind: 'accept' },
    }
    return this.#engine.put(
      ['chain', { id, name: id }],
      ['addressGroup', { id, name: id, addresses: [] }],
      ['rule', { id, ...rule }],
    )
  }

  /** CNI ADD, by default for the namespace with the container's name. */
  async attach(
    container: string,
    network: string,
    config: object,
    space = container,
  ): Promise<void> {
    const path = `/run/netns/${space}`
    const { dev: device, ino: inode } = statSync(this.#outer(path))
    const netns = { path, pid: 0, fd: 0, device, inode }
    await this.#cni({ command: 'ADD', network, container, ifname: 'eth0', netns, config })
  }

  async detach(container: string, network: string): Promise<void> {
    await this.#cni({ command: 'DEL', network, container, ifname: 'eth0', config: {} })
  }

  /** Creates the network `prefix`.0/24 with its own router. */
  async createNetwork(name: string, prefix: string): Promise<void> {
    await this.#docker('CreateNetwork', {
      NetworkID: idOf(name),
      Options: { 'com.docker.network.generic': {} },
      IPv4Data: [
        { AddressSpace: 'LocalDefault', Pool: `${prefix}.0/24`, Gateway: `${prefix}.1/24` },
      ],
      IPv6Data: [],
    })
  }

  async deleteNetwork(name: string): Promise<void> {
    await this.#docker('DeleteNetwork', { NetworkID: idOf(name) })
  }

  /** Makes Docker's calls for a container that publishes TCP ports. Returns the container's end of the veth pair. */
  async start(
    network: string,
    name: string,
    address: string,
    ports: readonly number[],
  ): Promise<string> {
    const ids = { NetworkID: idOf(network), EndpointID: idOf(name) }
    await this.#docker('CreateEndpoint', {
      ...ids,
      Interface: { Address: `${address}/24` },
      Options: {},
    })
    const joined = await this.#docker('Join', {
      ...ids,
      SandboxKey: `/run/netns/${name}`,
      Options: {},
    })
    const portmap = ports.map((Port) => ({
      Proto: 6,
      Port,
      HostIP: '',
      HostPort: Port,
      HostPortEnd: Port,
    }))
    const Options = { 'com.docker.network.portmap': portmap }
    await this.#docker('ProgramExternalConnectivity', { ...ids, Options })
    return (joined.InterfaceName as { SrcName: string }).SrcName
  }

  async stop(network: string, name: string): Promise<void> {
    for (const call of ['RevokeExternalConnectivity', 'Leave', 'DeleteEndpoint'])
      await this.#docker(call, { NetworkID: idOf(network), EndpointID: idOf(name) })
  }

  #docker(call: string, body: object) {
    return this.#post('/run/docker/plugins/midonet.sock', `/NetworkDriver.${call}`, body)
  }

  #cni(body: object) {
    return this.#post('/run/midonet/agent.sock', '/cni', body)
  }

  async #post(socket: string, path: string, request: object): Promise<Record<string, unknown>> {
    const { status, body = {} } = await send(this.#outer(socket), 'POST', path, request)
    if (status >= 300 || 'error' in body || 'Err' in body)
      throw new EngineError(`${path}: ${JSON.stringify(body)}`)
    return body
  }

  #outer(path: string): string {
    return `/proc/${this.#engine.pid}/root${path}`
  }
}
