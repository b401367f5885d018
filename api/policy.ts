/** The routes behind `midonet policy`, and their responses. */

import { readRequest, requests } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** A remark about a suggestion or a policy. Programs should read `code`. */
export interface PolicyNote {
  readonly code: string
  readonly message: string
}

/** The lists that allow what a service was seen to do. An empty list is written as `none`. */
export interface SuggestedService {
  readonly name: string
  readonly ingress: readonly string[]
  readonly egress: readonly string[]
  /** The same lists as the options of an endpoint. */
  readonly driverOpts: Readonly<Record<string, string>>
  /** The proxy, followed by the service's own DNS servers. It is empty if the lists do not require the proxy. */
  readonly dns: readonly string[]
  /** Whether `dns` needs the YAML tag `!override` to precede the servers of the service's own file. */
  readonly overridesDns: boolean
  readonly notes: readonly PolicyNote[]
}

/** The lists of a service for all its networks. */
export interface LabelledService extends Omit<SuggestedService, 'driverOpts'> {
  /** The labels that enforce the lists. */
  readonly labels: Readonly<Record<string, string>>
}

/** The response of `GET /policy/project-suggestion`. */
export interface ProjectSuggestion {
  readonly project: string
  readonly isComplete: boolean
  /** A file that Compose loads, into which the labels can be merged. */
  readonly file?: string
  /** Set for a stack of Swarm. */
  readonly isStack?: true
  /** The project's part of each network's observation. */
  readonly networks: readonly Suggestion[]
  readonly services: readonly LabelledService[]
}

/** The response of `GET /policy/suggestion`. */
export interface Suggestion {
  readonly network: string
  /** The key of the network in the Compose file, or else its name. */
  readonly networkKey: string
  /** The name of the host whose containers were observed. */
  readonly host: string
  /** With `all`, the names of the hosts whose observations are combined. `host` is then the one that responds. */
  readonly hosts?: readonly string[]
  /** The start and the end of the observation, in ISO 8601. */
  readonly first: string
  readonly last: string
  /** The time within that range for which containers were running. */
  readonly observedSeconds: number
  /** False if records were lost or did not fit. The notes give the reasons. */
  readonly isComplete: boolean
  /** The DNS server that the services need. It is absent for an internal network. */
  readonly dns?: string
  readonly notes: readonly PolicyNote[]
  readonly services: readonly SuggestedService[]
}

/** An entry of a list with the addresses that it currently matches. */
export interface EntryInForce {
  readonly entry: string
  readonly kind: 'any' | 'internet' | 'host' | 'local-containers' | 'container' | 'cidr' | 'dns'
  /**
   * The first addresses, each with the name of its container or the DNS name that was looked up. It is absent if the
   * entry has no members, and for a DNS name of a container on another host.
   */
  readonly matches?: readonly { readonly address: string; readonly name?: string }[]
  /** The number of all matches. */
  readonly matchCount?: number
  /** The TCP ports on which the entry checks the TLS server name. */
  readonly checkedPorts?: { readonly first: number; readonly last: number }
  /** The network in whose list the entry is written, if it is another network of the container. */
  readonly from?: string
  /** The name of the stored list from which the entry comes. */
  readonly storedList?: string
}

/** The policy of a container on one network. A missing list leaves its direction open. */
export interface PolicyInForce {
  readonly container: string
  /** The container's service of Compose or Swarm, and its project or stack. */
  readonly service?: string
  readonly project?: string
  readonly network: string
  readonly host: string
  readonly mode: 'enforce' | 'observe' | 'none'
  /** The container has a policy that does not apply here, so its interface is closed, or open by its label. */
  readonly interface?: 'closed' | 'unfiltered'
  readonly ingress?: readonly EntryInForce[]
  readonly egress?: readonly EntryInForce[]
  /** The names of the stored lists to which each list refers, including the empty ones. */
  readonly storedLists?: { readonly ingress: readonly string[]; readonly egress: readonly string[] }
  /** The egress list is the default of the container's host. */
  readonly isHostDefault?: true
  /** The reasons for which an option has no effect, with the codes of `midonet status`. */
  readonly warnings?: readonly PolicyNote[]
}

/** The handlers of the observations. Each rejects with an ApiError of code `NOT_FOUND` for an unknown name. */
export interface ObservationSource {
  /** With `isAll`, the observations of all hosts are combined. */
  suggest(network: string, isAll?: boolean): Promise<Suggestion>
  suggestProject(project: string, isAll?: boolean): Promise<ProjectSuggestion>
  /** With a project, the records of the other projects on the network remain. */
  reset(network: string, project?: string): Promise<void>
  /** Lists the networks that have an observation, or only those of a project. */
  observed(project: string | undefined, isAll?: boolean): Promise<readonly string[]>
}

/** Adds the route that lists the policies of a network, container or service, or else all policies. */
export function policyRoutes(
  show: (name: string | undefined) => Promise<readonly PolicyInForce[]>,
): Routes {
  return (app) => {
    app.get('/policy', ({ query }, response) =>
      respond(response, show(readRequest('show', requests.policy, query).name)),
    )
  }
}

/** Adds the route that lets Compose services run without the lists that they had. It responds with their names. */
export function releaseRoutes(
  release: (project: string, service: string | undefined) => Promise<readonly string[]>,
): Routes {
  return (app) => {
    app.post('/policy/release', ...jsonBody, ({ body }, response) => {
      const { project, service } = readRequest('release', requests.release, body)
      const done = release(project, service).then((services) => ({ project, services }))
      return respond(response, done)
    })
  }
}

/** Adds the routes of the observations. */
export function observationRoutes(source: ObservationSource): Routes {
  return (app) => {
    app.get('/policy/suggestion', ({ query }, response) => {
      const { network, all } = readRequest('suggest', requests.observation, query)
      return respond(response, source.suggest(network, all))
    })
    app.get('/policy/project-suggestion', ({ query }, response) => {
      const { project, all } = readRequest('suggest', requests.observedProject, query)
      return respond(response, source.suggestProject(project, all))
    })
    app.get('/policy/observed', ({ query }, response) => {
      const { name, all } = readRequest('observed', requests.observed, query)
      return respond(response, source.observed(name, all))
    })
    app.post('/policy/reset', ...jsonBody, ({ body }, response) => {
      const { network, project } = readRequest('reset', requests.reset, body)
      const done = source.reset(network, project)
      return respond(
        response,
        done.then(() => ({ network })),
      )
    })
  }
}
