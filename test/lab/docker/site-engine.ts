/** An engine whose outside has HTTPS sites on one public address of each family, and their DNS server. */
import { type MockUpstream, setResolvers } from '../dns-upstream.ts'
import { Engine, outsideAddress } from '../engine.ts'
import type { TlsSites } from '../traffic/tls-sites.ts'

export const siteAddresses: readonly [string, string] = ['44.1.0.1', '2001:db8:44::1']

/** Starts the engine, with a network `net` of both families. */
export async function startSiteEngine(upstream: MockUpstream, sites: TlsSites): Promise<Engine> {
  const engine = await Engine.start([], {}, async (engine) => {
    await setResolvers(engine, outsideAddress)
    await engine.run('ip', 'address', 'add', '2001:db8::1/64', 'dev', 'eth0', 'nodad')
    await engine.outside('ip', 'address', 'add', '2001:db8::2/64', 'dev', 'eth0', 'nodad')
    await engine.run('ip', '-6', 'route', 'replace', 'default', 'via', '2001:db8::2')
    await engine.outside('ip', '-6', 'route', 'replace', 'default', 'via', '2001:db8::1')
  })
  try {
    const outside = await engine.namespaceOf('outside')
    for (const added of siteAddresses) {
      await engine.outside('ip', 'address', 'add', added, 'dev', 'lo')
      await sites.listen(outside, added)
    }
    await upstream.listen(outsideAddress, 53, outside)
    const subnets = ['--subnet', '10.1.0.0/24', '--ipv6', '--subnet', 'fd00:1::/64']
    await engine.mustDocker('network', 'create', '-d', 'midonet', ...subnets, 'net')
    return engine
  } catch (error) {
    await engine.close()
    throw error
  }
}
