/** Docker Engines that share an etcd, for tests of hosts that fail, return and are replaced. */
import type { ExecutionContext } from 'ava'
import { Engine } from './engine.ts'
import type { EtcdCluster } from './etcd-cluster.ts'
import { joinUnderlay, startStore, stopStore } from './hosts.ts'

/** Engines with the host names `h0`, `h1` and so on, which end with the test. */
export class DockerCluster {
  readonly etcd: EtcdCluster
  readonly settings: Readonly<Record<string, string>>
  readonly #engines: Engine[] = []

  private constructor(etcd: EtcdCluster, settings: Readonly<Record<string, string>>) {
    this.etcd = etcd
    this.settings = { ...etcd.settings, MIDONET_UNDERLAY: '192.168.77.0/24', ...settings }
  }

  /** `program` is the agent of a release. The default is that of the working tree. */
  static async start(
    t: ExecutionContext,
    count: number,
    settings: Readonly<Record<string, string>> = {},
    program?: string,
  ): Promise<DockerCluster> {
    const cluster = new DockerCluster(await startStore(), settings)
    t.teardown(async () => {
      if (!t.passed) for (const one of cluster.#engines) t.log(one.log('node'))
      await Promise.all(cluster.#engines.map((one) => one.close()))
      await stopStore(cluster.etcd)
    })
    await Engine.all(Array.from({ length: count }, (_, index) => cluster.boot(index, program)))
    return cluster
  }

  /** Starts a new machine with the name and the underlay address of host `index`. */
  async boot(index: number, program?: string): Promise<Engine> {
    const prepare = async (engine: Engine) => {
      this.#engines[index] = engine
      await engine.run('hostname', `h${index}`)
      joinUnderlay(String(engine.pid), index)
    }
    if (program === undefined) return Engine.start([], this.settings, prepare)
    const engine = await Engine.startBare()
    await prepare(engine)
    await engine.startAgent('022', this.settings, program)
    return engine
  }

  engine(index: number): Engine {
    const found = this.#engines[index]
    if (found === undefined) throw new RangeError(`no engine ${index}`)
    return found
  }

  /** Creates a host's copy of a network, on a bridge and a router of the same name. */
  network(index: number, name: string, subnet: string): Promise<string> {
    const options = ['-o', `org.midonet.bridge=${name}`, '-o', `org.midonet.router=${name}`]
    const flags = ['-d', 'midonet', '--ipam-driver', 'midonet', '--subnet', subnet, ...options]
    return this.engine(index).mustDocker('network', 'create', ...flags, name)
  }

  /** Starts a container, and returns its address. `on` is the value of `--network`. */
  async container(index: number, name: string, on: string, ...flags: string[]): Promise<string> {
    await this.engine(index).sleeper(name, on, ...flags)
    return this.engine(index).address(name, /^(?:name=)?([^,]*)/.exec(on)?.[1] ?? on)
  }

  /** Returns the codes of a host's problems. */
  async codes(index: number): Promise<readonly string[]> {
    return (await this.engine(index).status()).problemDetails?.map(({ code }) => code) ?? []
  }
}
