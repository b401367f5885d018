/** The route for the Neutron plugin and `mm-ctl`. */
import { readJsonBodies } from './json-body.ts'
import { limits, type Routes, respond } from './routes.ts'

/** Serves `POST /neutron/CALL`. `handle` receives the name of the call and its unvalidated body. */
export function neutronRoutes(handle: (call: string, body: unknown) => Promise<unknown>): Routes {
  return (app) => {
    app.post('/neutron/:call', ...readJsonBodies(limits.neutronSizeMax), (request, response) =>
      respond(response, handle(String(request.params.call), request.body)),
    )
  }
}
