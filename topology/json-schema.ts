/** The model's schemas as JSON Schema (draft 2020-12), for the OpenAPI document. */
import { z } from 'zod'
import { type Kind, schemas } from './model.ts'

/** Returns the JSON Schema of a kind. Refinements, such as the validity of a MAC address, are not included. */
export function jsonSchemaOf(kind: Kind): Readonly<Record<string, unknown>> {
  const { $schema, ...schema } = z.toJSONSchema(schemas[kind], { io: 'input' })
  return schema
}
