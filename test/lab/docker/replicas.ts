/** Replicas behind a VIP, and the clients that count their answers. */
import { setTimeout as sleep } from 'node:timers/promises'
import { type Engine, hostAddress, image } from '../engine.ts'
import type { Port } from '../history/oracle.ts'
import { Station, web } from '../history/station.ts'

/** The result of a request that was refused or timed out. */
export const failed = 'failed'

/** With this many requests for each member, a working balancer misses one in fewer than 1 of 100,000 calls. */
const requestsPerMember = 14
const requestMs = 3_000

/** Greets with its host name on port 80, and keeps accepting for half a second after SIGTERM. */
export const serverScript = `trap 'sleep 0.5; exit' TERM; trap : HUP USR1
nc -ll -p 80 -e echo $(hostname) . &
while :; do wait; done`

/** Returns the flags with which `docker run` makes a container a replica of a Compose service. */
export function serviceFlags(project: string, service: string): string[] {
  return Object.entries({ project, service, 'config-hash': 'hash' }).map(
    ([key, value]) => `--label=com.docker.compose.${key}=${value}`,
  )
}

/** Returns the arguments of `docker` that start a server. */
export function serverCommand(name: string, network: string, ...flags: string[]): string[] {
  const settings = [`--name=${name}`, `--hostname=${name}`, `--network=${network}`, ...flags]
  return ['run', '-d', ...settings, image, 'sh', '-c', serverScript]
}

/** A client in a container, or outside of a host. */
export class Client {
  readonly #station: Station

  constructor(namespace: string) {
    this.#station = new Station('client', namespace)
  }

  static async in(engine: Engine, container: string): Promise<Client> {
    return new Client(await engine.namespaceOf(container))
  }

  static async outside(engine: Engine): Promise<Client> {
    return new Client(await engine.namespaceOf('outside'))
  }

  close(): void {
    this.#station.close()
  }

  /** Asks Docker's resolver. */
  resolve(name: string): Promise<readonly string[]> {
    return this.#station.lookUpAll(name, requestMs)
  }

  /** Returns the name of the server that answers one request. */
  async ask(address: string, number = 80): Promise<string> {
    const port: Port = { ...web, number }
    const reached = await this.#station.reach(address, port, requestMs)
    reached?.talk?.socket.destroy()
    return reached?.server ?? failed
  }

  /** Returns the distinct answers of an address with at most `members`, separated by spaces. */
  async answers(address: string, members = 3, port = 80): Promise<string> {
    const answers = new Set<string>()
    for (let round = 0; round < requestsPerMember && !answers.has(failed); round++) {
      const asking = Array.from({ length: members }, () => this.ask(address, port))
      for (const answer of await Promise.all(asking)) answers.add(answer)
    }
    return [...answers].sort().join(' ')
  }

  /** The same for a published port of the host. */
  published(port: number, members = 3): Promise<string> {
    return this.answers(hostAddress, members, port)
  }

  /** Makes `perSecond` requests a second during `work`. Returns each answer with the time of its request. */
  async during(
    address: string,
    perSecond: number,
    work: () => Promise<unknown>,
    port = 80,
  ): Promise<readonly { readonly atMs: number; readonly answer: string }[]> {
    const requests: Promise<{ atMs: number; answer: string }>[] = []
    let isDone = false
    const startMs = performance.now()
    const working = work().finally(() => {
      isDone = true
    })
    const asking = async () => {
      while (!isDone) {
        const atMs = performance.now()
        requests.push(this.ask(address, port).then((answer) => ({ atMs, answer })))
        await sleep(Math.max(0, startMs + (requests.length * 1000) / perSecond - performance.now()))
      }
    }
    await Promise.all([working, asking()])
    return Promise.all(requests)
  }
}
