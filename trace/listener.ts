/** Whether a process listens at the end of a path. The network delivers a request to a closed port too. */
import type { PathView } from '../api/console-view.ts'
import { isIpv6 } from '../topology/cidr.ts'
import type { TraceDependencies } from './dependencies.ts'
import type { Path } from './path.ts'

/** Returns the finding for all paths of a request, each of which may end at another member of a pool. */
export function findListener(
  dependencies: TraceDependencies,
  protocol: string,
  paths: readonly Path[],
): NonNullable<PathView['listener']> {
  const found = paths.map((path) => listens(dependencies, protocol, path))
  if (found.includes(false)) return 'missing'
  return found.includes(undefined) ? 'unchecked' : 'found'
}

function listens(
  dependencies: TraceDependencies,
  protocol: string,
  { legs, receiver }: Path,
): boolean | undefined {
  const last = legs.at(-1)
  const server = dependencies.reader.get('endpoint', receiver)
  const received = last?.kind === 'port' ? last.trip.received : undefined
  if (!server || !received || (protocol !== 'tcp' && protocol !== 'udp')) return undefined
  const addresses = [received.dst, '::', ...(isIpv6(received.dst) ? [] : ['0.0.0.0'])]
  return dependencies
    .sockets?.(server, protocol)
    ?.some(
      ({ address, port, isListening }) =>
        isListening && port === received.dstPort && addresses.includes(address),
    )
}
