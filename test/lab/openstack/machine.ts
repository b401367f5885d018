/** Simulated VMs. Each is a network namespace behind a TAP device that Nova's own code plugs. */
import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { project } from '../../../packaging/project.ts'
import { namespace } from '../hosts.ts'
import type { Cloud, Resource } from './cloud.ts'

const relay = new URL('./relay-child.js', import.meta.url).pathname
const sockets = new URL('../programs/station-child.js', import.meta.url).pathname

/** Plugs or unplugs ports on a host as nova-compute does. Returns what nova logs. */
export function nova(
  cloud: Cloud,
  host: number,
  action: 'plug' | 'unplug',
  ...ports: readonly Resource[]
): Promise<string> {
  const { pid } = cloud.host(host)
  const command = `python3 /project/test/openstack/plug.py ${action} ${ports.map(({ id }) => id).join(' ')}`
  return cloud.controller.sh(
    `export MIDONET_RUN_DIR=/outer/${pid}/root/run/midonet
unshare --mount sh -c 'mount -t sysfs none /sys; ${command} 2>&1'`,
    pid,
  )
}

/** Creates a port for each of `ports`, and starts a VM on it on the first host. */
export async function startMachines(
  cloud: Cloud,
  ...ports: readonly object[]
): Promise<readonly Machine[]> {
  const device = { device_owner: 'compute:nova', 'binding:host_id': 'compute0' }
  const machines: Machine[] = []
  for (const fields of ports)
    machines.push(
      new Machine(await cloud.create('ports', { ...device, device_id: randomUUID(), ...fields })),
    )
  await nova(cloud, 0, 'plug', ...machines.map(({ port }) => port))
  for (const machine of machines) {
    await machine.runOn(cloud.host(0))
    await cloud.becomes(`ports/${machine.port.id}`, 'ACTIVE')
  }
  return machines
}

async function startRelay(...words: readonly string[]): Promise<ChildProcess> {
  const child = spawn(process.execPath, [relay, ...words], { stdio: ['ignore', 'pipe', 'inherit'] })
  await once(child.stdout, 'data')
  return child
}

/** A network namespace `hs-<name>` that sends and receives test traffic. */
export class Station {
  readonly name: string
  readonly #servers: ChildProcess[] = []

  constructor(name: string) {
    this.name = `hs-${name}`
  }

  /** Runs a script and returns its output. */
  async sh(script: string): Promise<string> {
    const { stdout, stderr } = await namespace(this.name).run('sh', '-ec', script)
    return `${stdout}${stderr}`
  }

  /** Whether a single ping is answered. */
  async reaches(address: string, waitS = 5): Promise<boolean> {
    return (await this.sh(`busybox ping -c 1 -W ${waitS} ${address}`)).includes(
      '1 packets received',
    )
  }

  /** Whether three pings all go unanswered. */
  async isBlocked(address: string): Promise<boolean> {
    const output = await this.sh(`busybox ping -c 3 -i 0.25 -W 1 ${address}`)
    return output.includes('3 packets transmitted, 0 packets received')
  }

  /** Serves TCP and UDP. */
  async serve(port: number): Promise<ChildProcess> {
    const server = namespace(this.name).spawn(process.execPath, sockets, 'serve', `${port}`)
    this.#servers.push(server)
    if (server.stdout !== null) await once(server.stdout, 'data')
    return server
  }

  /** Makes interface `v<vlan>`; eth0 is a bridge. */
  async addVlan(vlan: number, mac: string): Promise<void> {
    await this.sh(`ip tuntap add t${vlan} mode tap; ip link set t${vlan} master eth0 up
ip tuntap add v${vlan} mode tap; ip link set v${vlan} address ${mac} up`)
    const own = `/run/netns/${this.name}`
    this.#servers.push(await startRelay(own, `t${vlan}`, own, `v${vlan}`, `${vlan}`))
  }

  /** Returns the source address that a server sees, or the error. */
  async seenBy(
    address: string,
    port: number,
    over: 'tcp' | 'udp' = 'tcp',
    bytes = 5,
  ): Promise<string> {
    const said = await this.sh(
      `${process.execPath} ${sockets} ${over} ${address} ${port} ${bytes} 30000`,
    )
    return new RegExp(`^from (\\S+) got ${bytes}\n`).exec(said)?.[1] ?? said.trim()
  }

  close(): void {
    for (const server of this.#servers) server.kill()
  }
}

export class Machine extends Station {
  readonly port: Resource
  #relay: ChildProcess | undefined

  constructor(port: Resource) {
    super(String(port.name))
    this.port = port
    execFileSync('sh', [
      '-ec',
      `ip netns add ${this.name}; ip -n ${this.name} tuntap add wire mode tap
ip -n ${this.name} link add eth0 address ${port.mac_address} up type bridge mcast_snooping 0
ip -n ${this.name} link set wire addrgenmode none
ip -n ${this.name} link set wire master eth0 up; ip -n ${this.name} link set lo up`,
    ])
  }

  get tap(): string {
    return `tap${this.port.id.slice(0, 11)}`
  }

  /**
   * Moves the VM to the host of process `pid`, where it must be plugged. It creates its TAP device, as
   * libvirt does.
   */
  async runOn({ pid }: { readonly pid: number }): Promise<void> {
    if (this.#relay?.kill()) await once(this.#relay, 'exit')
    const script = `ip tuntap add ${this.tap} mode tap; ip link set ${this.tap} up`
    execFileSync('nsenter', ['-t', `${pid}`, '-n', 'sh', '-ec', script])
    this.#relay = await startRelay(
      `/proc/${pid}/ns/net`,
      this.tap,
      `/run/netns/${this.name}`,
      'wire',
    )
  }

  /** Sets an interface up by DHCP. Returns its addresses. */
  lease(link = 'eth0'): Promise<string> {
    const script = `${project}test/openstack/lease`
    return this.sh(
      `busybox udhcpc -i ${link} -nq -t 10 -T 1 -O mtu -O staticroutes -s ${script}; ip address show ${link}`,
    )
  }

  /** The first address that Neutron has allocated. */
  get address(): string {
    return Object(this.port.fixed_ips)[0].ip_address
  }

  override close(): void {
    super.close()
    this.#relay?.kill()
  }
}
