/** One Compose file with the VIP label on three hosts, and a client on the first. */
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { waitFor } from '../../wait.ts'
import { DockerCluster } from '../cluster/docker-hosts.ts'
import { EngineError, hostAddress, image } from '../engine.ts'
import { composeWith } from './compose.ts'
import { Client, serverScript } from './replicas.ts'

/** The host port of the VIP. */
export const publishedPort = 8080

function fileOf(hostname: string): string {
  const web = {
    image,
    hostname,
    command: ['sh', '-c', serverScript.replaceAll('$', '$$$$')],
    healthcheck: { test: 'nc 127.0.0.1 80', interval: '500ms' },
    dns: dnsProxyAddress,
    labels: {
      'org.midonet.vip': 'api',
      'org.midonet.vip.publish': `${publishedPort}:80`,
      'org.midonet.ingress': 'client:80 192.0.2.0/24:80',
      'org.midonet.egress': 'none',
    },
  }
  return JSON.stringify({
    services: { web },
    networks: { default: { name: 'lan', external: true } },
  })
}

export class ReplicatedService {
  readonly cluster: DockerCluster
  readonly client: Client
  readonly outside: Client
  readonly address: string

  private constructor(cluster: DockerCluster, client: Client, outside: Client, address: string) {
    this.cluster = cluster
    this.client = client
    this.outside = outside
    this.address = address
  }

  /** Starts version 1, whose members are named `h1-v1` and so on. The caller closes the cluster. */
  static async start(cluster: DockerCluster): Promise<ReplicatedService> {
    for (const [index, engine] of cluster.engines.entries()) {
      const { code, stderr } = await engine.midonet('network', 'create', 'lan')
      if (code !== 0) throw new EngineError(stderr)
      await deploy(cluster, index, 1)
    }
    const first = cluster.engine(0)
    const list = ['--label=org.midonet.egress=api:80', `--dns=${dnsProxyAddress}`]
    await first.sleeper('client', 'lan', ...list)
    const client = await Client.in(first, 'client')
    const address = await waitFor('the VIP', async () => `${await client.resolve('api')}`, /^198/)
    return new ReplicatedService(cluster, client, await Client.outside(first), address)
  }

  static openCluster(): Promise<DockerCluster> {
    return DockerCluster.open(3)
  }

  close(): void {
    this.client.close()
    this.outside.close()
  }

  /** Replaces the members host by host. Each host waits until its member is healthy. */
  async update(version: number): Promise<void> {
    for (const index of this.cluster.engines.keys()) await deploy(this.cluster, index, version)
  }

  /** Makes 100 requests a second during `work`, half of them to the published port. */
  async underLoad(work: () => Promise<unknown>) {
    const working = work()
    const both = await Promise.all([
      this.client.during(this.address, 50, () => working),
      this.outside.during(hostAddress, 50, () => working, publishedPort),
    ])
    return both.flat()
  }
}

async function deploy(cluster: DockerCluster, index: number, version: number): Promise<void> {
  const file = fileOf(`h${index + 1}-v${version}`)
  const words = ['-p', 'shop', 'up', '-d', '--wait']
  const { code, stderr } = await composeWith(cluster.engine(index), '5', file, ...words)
  if (code !== 0) throw new EngineError(stderr)
}
