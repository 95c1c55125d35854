<?xml version="1.0" encoding="ISO-8859-1"?>
<Components xmlns="urn:schemas-cosylab-com:Components:1.0">
  <_ Name="KÜHLUNG" Code="k" Type="IDL:k:1.0" Container="Latin1" ImplLang="cpp" Autostart="true"/>
</Components>
