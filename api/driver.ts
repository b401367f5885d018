/** The routes behind `midonet backup`, `restore` and `repair`, and behind the CNI plugin. */
import type { Revision, Store } from '../topology/store/store.ts'
import { exportText } from '../topology/store/transfer.ts'
import { ApiError } from './error.ts'
import { readJsonBodies } from './json-body.ts'
import { readRequest, requests } from './request.ts'
import { afterCommit, jsonBody, limits, type Routes } from './routes.ts'

/** The handlers of the driver's routes. */
export interface DriverSource {
  readonly store: Store
  /** Resolves when the datapath and the gateway reflect a revision. */
  settled(revision: Revision): Promise<void>
  /** Replaces the topology with a backup. */
  restore(text: string): Promise<unknown>
  /** Confirms the paused deletions of one source or all sources, and returns the affected sources. */
  confirm(source: string | undefined): readonly string[]
  /** Handles a CNI call within a time limit. Errors are part of the result. */
  cni(body: unknown): Promise<unknown>
}

export function driverRoutes({ store, settled, restore, confirm, cni }: DriverSource): Routes {
  return (app) => {
    app.use('/topology', (request, _, next) => {
      if (!request.secure) return next()
      throw new ApiError(
        'FORBIDDEN',
        "a backup contains secrets; run the command on the agent's host",
      )
    })
    app.get('/topology', (_, response) => {
      response.json({ text: exportText(store) })
    })
    app.post('/topology', ...readJsonBodies(limits.backupSizeMax), async ({ body }, response) => {
      const result = await restore(readRequest('restore', requests.restore, body).text)
      await afterCommit(settled(store.revision), limits.responseMs)
      response.json(result)
    })
    app.post('/repair', ...jsonBody, ({ body }, response) => {
      const { source } = readRequest('repair', requests.repair, body)
      const sources = confirm(source)
      if (sources.length === 0) throw new ApiError('NOT_FOUND', nothingPaused(source))
      response.json({ text: `confirmed the deletions for ${sources.join(', ')}` })
    })
    app.post('/cni', ...jsonBody, async ({ body }, response) => {
      response.json(await cni(body))
    })
  }
}

function nothingPaused(source: string | undefined): string {
  const whose = source === undefined ? '' : ` for ${source}`
  return `no deletion${whose} is awaiting confirmation; see midonet status`
}
