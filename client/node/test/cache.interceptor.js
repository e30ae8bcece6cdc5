// Calls cache-manager as NestJS's CacheInterceptor does, from a file of the same name.
async function intercept(manager, key, handle) {
  const value = await manager.get(key);
  if (value !== undefined) return value;
  const response = await handle();
  await manager.set(key, response);
  return response;
}

module.exports = { intercept };
