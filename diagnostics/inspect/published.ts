/** Published ports in the notation of `docker ps`. */
import type { PortMapping } from '../../topology/model.ts'

/** Formats port bindings as in `0.0.0.0:8080->80/tcp`. Consecutive ports are combined into a range. */
export function formatPublished(bindings: readonly PortMapping[]): string[] {
  const all = bindings
    .map((binding) => ({ ...binding, on: bracketed(binding.hostAddress), count: 1 }))
    .sort(
      (a, b) =>
        a.protocol.localeCompare(b.protocol) ||
        Number(a.on > b.on) - Number(a.on < b.on) ||
        a.hostPort - b.hostPort,
    )
  const ranges: typeof all = []
  for (const mapping of all) {
    const last = ranges.at(-1)
    const continues =
      last?.on === mapping.on &&
      last.protocol === mapping.protocol &&
      last.hostPort + last.count === mapping.hostPort &&
      last.port + last.count === mapping.port
    if (continues) last.count++
    else ranges.push(mapping)
  }
  return ranges
    .sort((a, b) => a.hostPort - b.hostPort)
    .map(({ on, hostPort, port, protocol, count }) => {
      const span = (first: number) => (count === 1 ? first : `${first}-${first + count - 1}`)
      return `${on}:${span(hostPort)}->${span(port)}/${protocol}`
    })
}

function bracketed(address: string): string {
  return address.includes(':') ? `[${address}]` : address
}
