/** The other hosts whose records a command about a name would need. */
import type { ShowDependencies } from '../policy/show.ts'
import { hostNamer } from '../topology/host-name.ts'

/** Returns the names of the other hosts that have containers of a service, project or network. */
export function otherHostsOf(
  { reader, hostId, selector }: Pick<ShowDependencies, 'reader' | 'hostId' | 'selector'>,
  name: string,
  kind?: 'project' | 'network',
): readonly string[] {
  if (reader.list('host').length < 2) return []
  const hosts = new Set(selector.find(name, kind && [kind])?.endpoints.map(({ host }) => host))
  hosts.delete(hostId)
  return [...hosts].map(hostNamer(reader)).sort()
}
