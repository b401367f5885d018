/** The handlers of Docker's calls, and the components that they use. */
import type { Examiner } from '../container/examine.ts'
import type { Examined } from '../container/examined.ts'
import type { Identifier } from '../container/identify.ts'
import type { ContainerRecords } from '../container/records.ts'
import type { DriverContext } from '../context.ts'
import type { EngineDns } from '../dns/engine-dns.ts'
import type { NameSync } from '../dns/sync.ts'
import type { VipRoutes } from '../dns/vip-routes.ts'

/** The state that each call of Docker receives. These methods are safe although Docker waits for the response. */
export interface CallContext extends DriverContext {
  readonly identifier: Pick<Identifier, 'identify' | 'ownerOf'>
  readonly examiner: Pick<Examiner, 'noteOptions' | 'notedInterfaceName'>
  /** Rejects a Swarm task that must not start. */
  readonly checkTask: (task: Examined) => Promise<void>
  readonly records: Pick<
    ContainerRecords,
    'fixedMacs' | 'ofEndpoint' | 'isOfCompose' | 'originOf' | 'projects' | 'release'
  >
  readonly engineDns: Pick<EngineDns, 'given' | 'serversOf' | 'prepareCheck' | 'checkInternal'>
  readonly nameSync: Pick<NameSync, 'prepareNames' | 'withdrawNames'>
  readonly vipRoutes: Pick<VipRoutes, 'join'>
}

/** A handler for a driver call. `body` is undefined if the request had no body. */
export type Call = (context: CallContext, body: unknown) => Promise<object> | object
