/** The command `midonet capture`: its options, and the choice of the container's endpoint. */

import type { Command } from 'commander'
import { displayName, type Names } from '../../names/names.ts'
import { escapeControls } from '../../text/escape.ts'
import { closest } from '../../text/typing.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Client } from '../client.ts'
import { readStatus, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { resolveName } from './resolve.ts'

interface CaptureOptions {
  readonly network?: string
  readonly count?: string
}

/** The containers of all hosts. */
export interface CaptureTargets {
  readonly endpoints: readonly Endpoint[]
  readonly names: Names
  /** The names of the hosts by id, and the id of this host. */
  readonly hosts: Names
  readonly host: string
}

/** Adds the command to `program`. */
export function addCaptureCommand(program: Command): void {
  program
    .command('capture')
    .description("Write a container's packets to standard output, as pcap")
    .argument('<container>', 'Name, service or IP address of a container on this host')
    .option('--network <network>', 'Capture on this network, if the container has several')
    .option('-c, --count <packets>', 'Stop after this number of packets')
    .addHelpText(
      'after',
      '\nExamples:\n  midonet capture web | tcpdump -nr - port 80\n  midonet capture web --count 100 >web.pcap',
    )
    .action(async (name: string, options: CaptureOptions) => {
      const count = readCount(options.count)
      if (process.stdout.isTTY)
        throw new CommandError(
          `the output is binary; pipe it or redirect it: midonet capture ${escapeControls(name)} | tcpdump -nr -`,
        )
      const containers = await withAgent({}, readContainers)
      const { containers: selected, note } = await withAgent({}, (client) =>
        resolveName(client, name),
      )
      if (selected.length > 1)
        throw new CommandError(
          note ??
            `${name} has several containers; choose one of ${selected.slice(0, 10).join(', ')}`,
        )
      const endpoint = findEndpoint(containers, selected[0] ?? name, options.network)
      const [container, network] = [endpoint.id, endpoint.network].map((id) =>
        escapeControls(displayName(id, containers.names)),
      )
      // The native module loads slowly, and few commands need it.
      const { capture } = await import('./capture.js')
      await capture(endpoint, `${container} on network ${network}`, count)
    })
}

function readCount(text: string | undefined): number {
  if (text === undefined) return Number.POSITIVE_INFINITY
  if (/^[1-9]\d{0,14}$/.test(text)) return Number(text)
  throw new CommandError(`invalid --count ${JSON.stringify(text)}; use a number above 0`)
}

async function readContainers(client: Client): Promise<CaptureTargets> {
  const [status, endpoints, hosts, names] = await Promise.all([
    readStatus(client),
    client.objects('endpoint'),
    client.list('host'),
    client.names(),
  ])
  return {
    endpoints,
    // The status has queried Docker, so it also knows a container that has only just started.
    names: new Map([
      ...Object.entries(names),
      ...status.endpoints.flatMap(({ id, container }) =>
        container ? [[id, container] as const] : [],
      ),
    ]),
    hosts: new Map(hosts.map(({ id, name }) => [id, String(name)])),
    host: status.host.id,
  }
}

/** Returns the local endpoint that a name or address and a network select. @throws CommandError */
export function findEndpoint(
  { endpoints, names, hosts, host }: CaptureTargets,
  name: string,
  network: string | undefined,
): Endpoint {
  const fail = (message: string): never => {
    throw new CommandError(escapeControls(message))
  }
  const isCalled = ({ id, address, address6, cni }: Endpoint) =>
    [names.get(id), address?.split('/')[0], address6?.split('/')[0]].includes(name) ||
    (name.length >= 12 && cni?.container.startsWith(name) === true)
  const running = endpoints.filter((endpoint) => endpoint.interface !== undefined)
  const called = running.filter(isCalled)
  const local = called.filter((endpoint) => endpoint.host === host)
  if (called[0] === undefined) {
    const hint = closest(
      name,
      running.flatMap(({ id }) => names.get(id) ?? []),
    )
    const remedy = hint === undefined ? 'midonet status lists them' : `did you mean ${hint}?`
    return fail(`no running container on a MidoNet network is named ${name}; ${remedy}`)
  }
  if (local.length === 0)
    fail(
      `container ${name} is on host ${displayName(called[0].host, hosts)}; run the command there`,
    )
  const networkOf = (endpoint: Endpoint) => displayName(endpoint.network, names)
  const [found, other] = local.filter(
    (endpoint) => network === undefined || networkOf(endpoint) === network,
  )
  const choices = local.map(networkOf).sort().join(', ')
  if (found === undefined)
    return fail(`container ${name} is not on network ${network}; use ${choices}`)
  if (other === undefined) return found
  return other.network === found.network
    ? fail(
        `container ${name} has several interfaces on network ${networkOf(found)}; specify one by its address`,
      )
    : fail(`container ${name} is on several networks; choose one with --network: ${choices}`)
}
