/** The sequences of driver calls with which Docker creates networks and starts and stops containers. */
import { createHash } from 'node:crypto'
import { endpointBody, joinBody, networkBody, portsBody, refBody } from './agent.ts'

/** Sends a call to a driver and returns the response. */
export type SendCall = (name: string, body: object) => Promise<unknown>

/** A network of one engine. */
export interface PlayedNetwork {
  readonly id: string
  /** The first three bytes of its /24. */
  readonly prefix: string
  /** Undefined if Docker's IPAM driver allocates the addresses. */
  readonly pool: string | undefined
}

/** A running container. */
export interface PlayedContainer {
  readonly id: string
  readonly network: PlayedNetwork
  readonly address: string
}

/** The settings of a network. Networks with the same `bridge` span their hosts. */
export interface NetworkSettings {
  readonly prefix: string
  readonly ipam: 'midonet' | 'docker'
  readonly bridge?: string | undefined
}

/** A driver call returned an error. */
export class CallError extends Error {
  override readonly name = 'CallError'
}

/** A stand-in for the Docker Engine of one host. */
export class DockerCalls {
  readonly #host: string
  readonly #send: SendCall
  #serial = 0

  constructor(host: string, send: SendCall) {
    this.#host = host
    this.#send = send
  }

  async createNetwork({ prefix, ipam, bridge }: NetworkSettings): Promise<PlayedNetwork> {
    const [id, subnet] = [this.#newId(), `${prefix}.0/24`]
    const request = { AddressSpace: 'midonet-local', Pool: subnet }
    const pool =
      ipam === 'docker'
        ? undefined
        : String((await this.#call('IpamDriver.RequestPool', request)).PoolID)
    const Options = { RequestAddressType: 'com.docker.network.gateway' }
    if (pool !== undefined)
      await this.#call('IpamDriver.RequestAddress', {
        PoolID: pool,
        Address: `${prefix}.1`,
        Options,
      })
    const options = bridge === undefined ? {} : { 'org.midonet.bridge': bridge }
    await this.#call('NetworkDriver.CreateNetwork', networkBody({ id, subnet, options }))
    return { id, prefix, pool }
  }

  async deleteNetwork({ id, prefix, pool }: PlayedNetwork): Promise<void> {
    if (pool !== undefined) {
      await this.#call('IpamDriver.ReleaseAddress', { PoolID: pool, Address: `${prefix}.1` })
      await this.#call('IpamDriver.ReleasePool', { PoolID: pool })
    }
    await this.#call('NetworkDriver.DeleteNetwork', { NetworkID: id })
  }

  /** Starts a container. `ports` are its published ports, as pairs of host port and container port. */
  async start(
    network: PlayedNetwork,
    ports: readonly (readonly [number, number])[] = [],
  ): Promise<PlayedContainer> {
    const id = this.#newId()
    const cidr =
      network.pool === undefined
        ? `${network.prefix}.${2 + (this.#serial % 250)}/24`
        : String((await this.#call('IpamDriver.RequestAddress', { PoolID: network.pool })).Address)
    await this.#call('NetworkDriver.CreateEndpoint', endpointBody(network.id, id, cidr))
    const SandboxKey = `/var/run/docker/netns/${id.slice(0, 12)}`
    await this.#call('NetworkDriver.Join', { ...joinBody(network.id, id), SandboxKey })
    await this.#call('NetworkDriver.ProgramExternalConnectivity', portsBody(network.id, id, ports))
    return { id, network, address: cidr.replace(/\/.*/, '') }
  }

  async stop({ id, network, address }: PlayedContainer): Promise<void> {
    for (const name of ['RevokeExternalConnectivity', 'Leave', 'DeleteEndpoint'])
      await this.#call(`NetworkDriver.${name}`, refBody(network.id, id))
    if (network.pool !== undefined)
      await this.#call('IpamDriver.ReleaseAddress', { PoolID: network.pool, Address: address })
  }

  #newId(): string {
    return createHash('sha256')
      .update(`${this.#host} ${this.#serial++}`)
      .digest('hex')
  }

  async #call(name: string, body: object): Promise<Record<string, unknown>> {
    const response = Object(await this.#send(name, body))
    if ('Err' in response) throw new CallError(`${name}: ${response.Err}`)
    return response
  }
}
