/**
 * A small cloud, set up by the commands of docs/how-to/openstack.md: a controller, two compute hosts with Docker,
 * and a physical network that both are connected to.
 *
 *   controller ── underlay ──┬── compute0 ── eth1 ──┬── switch in namespace hs-wan, 203.0.113.1
 *                            └── compute1 ── eth1 ──┘
 */

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { cpSync } from 'node:fs'
import { waitFor } from '../../wait.ts'
import { Engine } from '../engine.ts'
import type { EtcdCluster } from '../etcd/etcd-cluster.ts'
import { joinUnderlay, sh, startStore, stopStore, underlayOf } from '../hosts.ts'
import { commandsOf } from '../install/manual.ts'
import { Controller } from './controller.ts'
import {
  metadataSecret,
  neutronUrl,
  octaviaUrl,
  type Services,
  servicesUrl,
  startServices,
} from './services.ts'

/** An object of Neutron's or Octavia's API. */
export interface Resource {
  readonly id: string
  readonly [field: string]: unknown
}

/** The commands below a heading of the manual. */
export const manual = (heading: string): string =>
  commandsOf('docs/how-to/openstack.md', heading).join('')

export class Cloud {
  readonly controller: Controller
  readonly services: Services
  readonly etcd: EtcdCluster
  /**
   * Whether a change resolves only when all datapaths have it. Neutron answers as soon as one agent has stored the
   * change, so a test that sends a single packet right afterwards must set this. All agents must be running.
   */
  waitsForHosts = false
  readonly #hosts: Engine[] = []

  private constructor(controller: Controller, services: Services, etcd: EtcdCluster) {
    this.controller = controller
    this.services = services
    this.etcd = etcd
  }

  /** Resolves when Neutron lists the hosts. */
  static async open(hosts = 2): Promise<Cloud> {
    const controller = await Controller.open()
    const etcd = await startStore()
    const cloud = new Cloud(controller, await startServices(), etcd)
    try {
      await cloud.#start(hosts)
      return cloud
    } catch (error) {
      console.error(await controller.log())
      await cloud.close()
      throw error
    }
  }

  async #start(count: number): Promise<void> {
    const { controller } = this
    await controller.sh(
      `echo ${underlayOf(0)} controller >>/etc/hosts; ${manual('Configure the agents')}`,
    )
    sh(`ip netns add hs-wan; ip -n hs-wan link add eth0 up address 02:00:00:00:00:01 type bridge
ip -n hs-wan address add 203.0.113.1/24 dev eth0`)
    for (let index = 0; index < count; index++) this.#hosts.push(await this.#startHost(index))
    await controller.sh(`sh /project/test/openstack/set-up-neutron; ${manual('Configure Neutron')}`)
    const known = () => this.list('agents').then(({ length }) => length, String)
    await waitFor('Neutron to know the hosts', known, count, 240_000)
  }

  /** Returns the settings of a host's agent. */
  settingsOf(index: number): Readonly<Record<string, string>> {
    return {
      ...this.etcd.settings,
      MIDONET_UNDERLAY: '192.168.77.0/24',
      MIDONET_API_LISTEN: `${underlayOf(index)}:8443`,
      MIDONET_API_CERTIFICATE: '/run/api/api.crt',
      MIDONET_API_KEY: '/run/api/api.key',
      MIDONET_API_TOKENS: '/run/api/tokens',
      MIDONET_METADATA_SERVER: servicesUrl,
      MIDONET_METADATA_SECRET: metadataSecret,
      MIDONET_PHYSICAL_NETWORKS: 'external:eth1',
    }
  }

  #startHost(index: number): Promise<Engine> {
    return Engine.start([], this.settingsOf(index), async (engine) => {
      joinUnderlay(String(engine.pid), index)
      cpSync(this.controller.file('/etc/midonet'), `/proc/${engine.pid}/root/run/api`, {
        recursive: true,
      })
      sh(`ip link add eth1 netns ${engine.pid} up type veth peer name compute${index} netns hs-wan
ip -n hs-wan link set compute${index} master eth0 up`)
      await engine.run('hostname', `compute${index}`)
    })
  }

  host(index: number): Engine {
    const host = this.#hosts[index]
    assert(host)
    return host
  }

  /** Calls Neutron, or for `lbaas/…` Octavia, as the administrator. Rejects with the error message. */
  async call(method: string, path: string, body?: object, url = neutronUrl): Promise<unknown> {
    const answer = await fetch(`${path.startsWith('lbaas') ? octaviaUrl : url}/v2.0/${path}`, {
      method,
      headers: {
        'X-Auth-Token': 'admin:admin',
        'Content-Type': 'application/json',
        Connection: 'close',
      },
      body: body === undefined ? null : JSON.stringify(body),
    })
    const text = await answer.text()
    assert(answer.ok, `${method} ${path}: ${answer.status} ${text}`)
    if (this.waitsForHosts && method !== 'GET') await this.#waitForHosts()
    return text === '' ? undefined : Object.values(JSON.parse(text))[0]
  }

  /** An agent answers a write when its datapath has that commit, and therefore all earlier ones. */
  async #waitForHosts(): Promise<void> {
    for (const host of this.#hosts) {
      const write = `curl -sS --fail-with-body --unix-socket /run/midonet/agent.sock -X PUT \
--json '{"name":"barrier-${randomUUID()}"}' http://agent/v1/chain/barrier`
      const { code, stdout, stderr } = await host.run('sh', '-c', write)
      assert.equal(code, 0, stdout + stderr)
    }
  }

  list(path: string): Promise<Resource[]> {
    return this.call('GET', path) as Promise<Resource[]>
  }

  get(path: string): Promise<Resource> {
    return this.call('GET', path) as Promise<Resource>
  }

  /** Returns the object of a collection that has the name. */
  async named(collection: string, name: string): Promise<Resource> {
    const [found] = await this.list(`${collection}?name=${name}`)
    assert(found, `${collection} has ${name}`)
    return found
  }

  create(collection: string, fields: object): Promise<Resource> {
    return this.call('POST', collection, { [singular(collection)]: fields }) as Promise<Resource>
  }

  update(collection: string, id: string, fields: object): Promise<Resource> {
    return this.call('PUT', `${collection}/${id}`, {
      [singular(collection)]: fields,
    }) as Promise<Resource>
  }

  /** Creates a network with subnets, and attaches them to `router` if it is given. */
  async createNetwork(subnets: readonly object[], fields: object = {}, router?: string) {
    const { id } = await this.create('networks', fields)
    const ids: string[] = []
    for (const subnet of subnets) {
      const ip_version = JSON.stringify(subnet).includes('::') ? 6 : 4
      ids.push((await this.create('subnets', { network_id: id, ip_version, ...subnet })).id)
      if (router !== undefined)
        await this.call('PUT', `routers/${router}/add_router_interface`, { subnet_id: ids.at(-1) })
    }
    return { id, subnets: ids }
  }

  /** Configures and starts Octavia. */
  async addOctavia(): Promise<void> {
    await this.controller.sh(
      `sh /project/test/openstack/set-up-octavia; ${manual('Configure Octavia')}`,
    )
    await this.serves('lbaas/providers')
  }

  /** Waits until an object has a status. @throws WaitError */
  async becomes(path: string, status: string, field = 'status'): Promise<void> {
    await waitFor(
      `the ${field} of ${path}`,
      async () => (await this.get(path))[field],
      status,
      60_000,
    )
  }

  /** Waits until a server that is starting answers a request for a collection. @throws WaitError */
  async serves(collection: string, url = neutronUrl): Promise<void> {
    const ask = () => this.call('GET', collection, undefined, url).then(() => 'served', String)
    await waitFor(`an answer for ${collection}`, ask, 'served', 180_000)
  }

  async close(): Promise<void> {
    this.services.close()
    await this.controller.close()
    await Promise.all(this.#hosts.map((host) => host.close()))
    await stopStore(this.etcd)
  }
}

function singular(collection: string): string {
  return collection.replace(/.*\//, '').replaceAll('-', '_').replace(/ies$/, 'y').replace(/s$/, '')
}
