/** The format number of embedded stores and exports. migrations/store.ts converts the objects of earlier versions. */
import { StoreError } from '../error.ts'

/** It rises when earlier versions must not open the data, because they would misread it. */
export const storeFormat = 1

/** @throws StoreError code `FORMAT` if `found` is newer than this version supports */
export function rejectNewer(what: string, found: number): void {
  if (found <= storeFormat) return
  const message = `${what} has format ${found}, but this version supports up to ${storeFormat}; upgrade MidoNet`
  throw new StoreError('FORMAT', message)
}
