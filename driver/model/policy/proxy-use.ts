/** The DNS server of a container whose egress list can change, or is not its own. */
import { policyOptionNames } from '../../../names/option-names.ts'
import type { Endpoint, Network } from '../../../topology/model.ts'
import { atStrictest } from '../../../topology/policy/stored.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { checkDnsServer, type DnsClient } from './dns.ts'
import { defaultEgressSetting } from './effective.ts'

/**
 * Rejects a container whose queries would bypass its policy, now or after a change of a stored list. A container
 * cannot get another DNS server while it runs. @throws DriverError code `INVALID_OPTION`
 */
export function checkProxyUse(
  reader: Reader,
  endpoint: Endpoint,
  network: Network,
  client: DnsClient | undefined,
): void {
  try {
    checkDnsServer(reader, atStrictest(endpoint), network, client)
  } catch (error) {
    if (!(error instanceof DriverError) || !endpoint.writtenPolicy?.isHostDefault) throw error
    const subject = `the host's default egress list (${defaultEgressSetting})`
    const message = error.message.replace(policyOptionNames.egress, subject)
    throw new DriverError(error.code, message, { cause: error })
  }
}
