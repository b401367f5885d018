/** The route that changes the lists of a service's containers without recreating them. */
import type { WrittenLists } from './plan.ts'

/** The body of `POST /policy/amend`. Without any list, the containers return to their labels. */
export interface AmendmentRequest extends WrittenLists {
  readonly project: string
  readonly service: string
}

/** Its response, which is sent when the lists are in force. */
export interface Amendment {
  /** The names of the service's containers on this host, including the stopped ones. */
  readonly containers: readonly string[]
}
