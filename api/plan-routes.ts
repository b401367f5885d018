/** The route of the planner. Its types are in plan.ts, which the console imports too. */
import type { Plan, PlanRequest } from './plan.ts'
import { readRequest, requests } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** Adds the route. */
export function planRoutes(plan: (request: PlanRequest) => Promise<Plan>): Routes {
  return (app) => {
    app.post('/policy/plan', ...jsonBody, ({ body }, response) =>
      respond(response, plan(readRequest('plan', requests.plan, body))),
    )
  }
}
